//! Reads the shared AWS files, `~/.aws/credentials` and `~/.aws/config`, for the profile named by
//! `AWS_PROFILE`, or for `default`.

use std::{
    collections::BTreeMap,
    env,
    fmt::Display,
    fs, io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use callboard_common::{
    text::{self, DecodeError},
    tls::pem,
};
use object_store::{Certificate, CredentialProvider, aws::AwsCredential};

use super::aws_environment::AwsEnvironment;

/// The settings by which a profile obtains credentials in a way that is not supported.
const UNSUPPORTED: [&str; 6] = [
    "role_arn",
    "credential_process",
    "sso_role_name",
    "sso_session",
    "sso_start_url",
    "login_session",
];

/// The settings whose values are used.
const USED: [&str; 7] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "ca_bundle",
    "endpoint_url",
    "region",
    "request_checksum_calculation",
];

/// The sets of variables for which the S3 client does not use the instance role.
const OTHER_SOURCES: [&[&str]; 3] = [
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

/// The settings of a profile in one file, by lowercase name.
type Profile = BTreeMap<String, String>;

/// Provides the credentials in the credentials file. It reads the file for every request, so that
/// renewed credentials take effect even in the middle of a multipart upload.
#[derive(Debug)]
pub(super) struct FileCredentials {
    aws: AwsEnvironment,
    /// The last valid credentials, which remain in use while the file is being rewritten.
    last: Mutex<Arc<AwsCredential>>,
}

impl FileCredentials {
    /// Returns `None` if the environment provides credentials, or if the profile does not use keys
    /// from the file.
    pub(super) fn find(aws: &AwsEnvironment) -> Option<FileCredentials> {
        if aws.variable("AWS_ACCESS_KEY_ID").is_some() || unsupported_setting(aws).is_some() {
            return None;
        }
        let last = Mutex::new(Arc::new(read_credentials(aws)?));
        Some(FileCredentials { aws: aws.clone(), last })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for FileCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(current) = read_credentials(&self.aws) {
            *last = Arc::new(current);
        }
        Ok(Arc::clone(&last))
    }
}

fn read_credentials(aws: &AwsEnvironment) -> Option<AwsCredential> {
    let mut values = credentials_profile(aws).ok()?;
    Some(AwsCredential {
        key_id: values.remove("aws_access_key_id")?,
        secret_key: values.remove("aws_secret_access_key")?,
        token: values.remove("aws_session_token"),
    })
}

/// Returns the setting by which the profile asks for an identity that cannot be obtained.
fn unsupported_setting(aws: &AwsEnvironment) -> Option<&'static str> {
    let profiles = [config_profile(aws), credentials_profile(aws)].map(Result::unwrap_or_default);
    UNSUPPORTED.into_iter().find(|name| profiles.iter().any(|profile| profile.contains_key(*name)))
}

/// Fails if a shared file is not text. Ignoring the file could select another endpoint or identity.
pub(super) fn check_encoding(aws: &AwsEnvironment) -> io::Result<()> {
    let mut errors =
        [config_profile(aws), credentials_profile(aws)].into_iter().filter_map(Result::err);
    errors.find(|error| error.kind() == io::ErrorKind::InvalidInput).map_or(Ok(()), Err)
}

/// Checks that a request may be sent although the credentials file has no keys. Unless variables
/// provide them, the S3 client then uses the web identity, the container role or the instance role.
pub(super) fn check_fallback(aws: &AwsEnvironment) -> io::Result<()> {
    let is_set = |name: &&str| aws.variable(name).is_some();
    let is_one_of = |name, values: &[&str]| {
        aws.variable(name)
            .is_some_and(|value| values.contains(&value.to_ascii_lowercase().as_str()))
    };
    if is_set(&"AWS_ACCESS_KEY_ID")
        || is_one_of("AWS_SKIP_SIGNATURE", &["1", "true", "on", "yes", "y"])
    {
        return Ok(());
    }
    check_encoding(aws)?;
    let profile = aws.variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    check_profile_without_keys(aws, &profile).map_err(|cause| {
        io::Error::other(format!(
            "cannot use the AWS profile {profile:?}: {cause}; put its keys in the credentials file, \
             or remove the profile and AWS_PROFILE to use the machine's role"
        ))
    })?;
    if is_one_of("AWS_EC2_METADATA_DISABLED", &["true"])
        && !OTHER_SOURCES.iter().any(|names| names.iter().all(is_set))
    {
        return Err(io::Error::other(
            "no AWS credentials found; provide keys, or unset AWS_EC2_METADATA_DISABLED to use the \
             instance role",
        ));
    }
    Ok(())
}

/// Checks that a profile exists and describes no identity. Like other AWS clients, this accepts one
/// that only has settings such as the region.
fn check_profile_without_keys(aws: &AwsEnvironment, profile: &str) -> io::Result<()> {
    let is_selected = ["AWS_PROFILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"]
        .into_iter()
        .any(|name| aws.variable(name).is_some());
    let mut values = Profile::new();
    for file in [config_profile(aws), credentials_profile(aws)] {
        // A service often has no access to a home directory, and then no profile was meant.
        values.extend(if is_selected { file? } else { file.unwrap_or_default() });
    }
    let has = |name: &&str| values.contains_key(*name);
    if let Some(name) = unsupported_setting(aws) {
        Err(io::Error::other(format!("{name} is not supported and must be removed")))
    } else if ["aws_access_key_id", "aws_secret_access_key"].iter().any(has) {
        Err(io::Error::other("its keys are incomplete or in the config file"))
    } else if values.is_empty() && profile != "default" {
        Err(io::Error::other("it is missing or empty"))
    } else {
        Ok(())
    }
}

/// Returns a setting from the config file.
pub(super) fn setting(aws: &AwsEnvironment, name: &str) -> Option<String> {
    config_profile(aws).ok()?.remove(name)
}

/// Returns whether uploads carry a checksum. As with other S3 clients, they do unless
/// `AWS_REQUEST_CHECKSUM_CALCULATION` or the corresponding setting is `when_required`.
pub(super) fn has_checksums(aws: &AwsEnvironment) -> io::Result<bool> {
    const NAME: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
    let value = aws.variable(NAME).or_else(|| setting(aws, "request_checksum_calculation"));
    match value.map(|value| value.trim().to_ascii_lowercase()).as_deref() {
        None | Some("when_supported") => Ok(true),
        Some("when_required") => Ok(false),
        Some(other) => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("invalid {NAME} {other:?}: expected when_supported or when_required"),
        )),
    }
}

/// Returns the CA certificates in the file named by `AWS_CA_BUNDLE` or the `ca_bundle` setting.
pub(super) fn ca_certificates(aws: &AwsEnvironment) -> io::Result<Vec<Certificate>> {
    let path = aws.variable("AWS_CA_BUNDLE").or_else(|| setting(aws, "ca_bundle"));
    let Some(path) = path.filter(|_| !aws.ignores_files) else { return Ok(Vec::new()) };
    let failed =
        |cause: &dyn std::fmt::Display| io::Error::other(format!("CA bundle {path}: {cause}"));
    let file = fs::read(&path).map_err(|error| failed(&error))?;
    let certificates = pem::certificates(&file).map_err(|error| failed(&error))?;
    let convert = |der: &[u8]| Certificate::from_der(der).map_err(|error| failed(&error));
    certificates.iter().map(|der| convert(der)).collect()
}

fn credentials_profile(aws: &AwsEnvironment) -> io::Result<Profile> {
    read_profile(aws, "AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")
}

fn config_profile(aws: &AwsEnvironment) -> io::Result<Profile> {
    read_profile(aws, "AWS_CONFIG_FILE", ".aws/config")
}

/// Reads the selected profile from the file named by `path_variable`, or else from `default_path`
/// in the home directory. A missing file counts as empty.
fn read_profile(
    aws: &AwsEnvironment,
    path_variable: &str,
    default_path: &str,
) -> io::Result<Profile> {
    let path = aws.variable(path_variable).map(PathBuf::from);
    let path = path.or_else(|| Some(env::home_dir()?.join(default_path)));
    let Some(path) = path.filter(|_| !aws.ignores_files) else { return Ok(Profile::new()) };
    let profile = aws.variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    let failed =
        |kind, cause: &dyn Display| io::Error::new(kind, format!("{}: {cause}", path.display()));
    match fs::read(&path) {
        Ok(bytes) => decode_profile(&bytes, &profile)
            .map_err(|error| failed(io::ErrorKind::InvalidInput, &error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Profile::new()),
        Err(error) => Err(failed(error.kind(), &error)),
    }
}

/// Parses a file. Bytes that are not text count only in the settings that are used, and a NUL
/// character anywhere outside comments, because it indicates another encoding.
fn decode_profile(bytes: &[u8], profile: &str) -> Result<Profile, DecodeError> {
    let (text, error) = text::decode_lossy(bytes);
    let values = parse_profile(&text, profile);
    let mut used = USED.iter().filter_map(|name| values.get(*name));
    let is_affected = used.any(|value| value.contains(char::REPLACEMENT_CHARACTER))
        || text.lines().any(|line| without_comment(line).contains('\0'));
    error.filter(|_| is_affected).map_or(Ok(values), Err)
}

/// Removes a comment, which begins a line or follows whitespace.
fn without_comment(line: &str) -> &str {
    let is_comment = |at: &usize| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    let start = line.match_indices(['#', ';']).map(|(at, _)| at).find(is_comment);
    &line[..start.unwrap_or(line.len())]
}

/// Returns the non-empty values in the sections `[PROFILE]` and `[profile PROFILE]`, by lowercase
/// name. Settings that are nested under a service other than `s3` are skipped.
fn parse_profile(text: &str, profile: &str) -> Profile {
    let (mut values, mut is_selected) = (BTreeMap::new(), false);
    let mut skipped_indent = None;
    for line in text.lines() {
        let (indent, line) = (line.len() - line.trim_start().len(), without_comment(line).trim());
        let is_nested = skipped_indent.is_some_and(|parent| indent > parent);
        if is_nested || line.is_empty() {
            continue;
        }
        skipped_indent = None;
        if let Some((section, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            let section = section.trim();
            is_selected = section.strip_prefix("profile ").unwrap_or(section).trim() == profile;
        } else if is_selected && let Some((name, value)) = line.split_once('=') {
            let value = value.trim();
            if !value.is_empty() {
                values.insert(name.trim().to_ascii_lowercase(), value.to_owned());
            } else if name.trim() != "s3" {
                skipped_indent = Some(indent);
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_text_matter_only_in_used_settings() {
        for (bytes, is_accepted) in [
            (&b"# ge\xe4ndert \0\n[default] ; \xe4\nregion = a # \xe4"[..], true),
            (b"[default]\nregion = a\nowner = J\xf6rg\n[b\xfcro]\nregion = \xe4", true),
            (b"[default]\nregion = \xe4", false),
            (b"#\0\n\0[\0d\0", false),
        ] {
            let region = decode_profile(bytes, "default").ok().map(|it| it["region"].clone());
            assert_eq!(region.as_deref(), is_accepted.then_some("a"), "{bytes:?}");
        }
    }

    #[test]
    fn values_are_read_from_the_named_profile() {
        for (text, profile, expected) in [
            (
                "[other]\nkey=x\n\r\n[ default ]\r\n# note\r\nkey = a=b\r\n[z]\nkey=z",
                "default",
                Some("a=b"),
            ),
            ("[p]\nKEY=a", "p", Some("a")),
            ("[default]\nkey=x\n[profile  p] # note\nkey = a ; note", "p", Some("a")),
            ("[p]\n#key=a\nkey=", "p", None),
            ("[p]\nsts =\n  key=x\ns3 =\n  key=a\nec2 =\n  key=z", "p", Some("a")),
            ("[other]\nkey=x", "p", None),
        ] {
            assert_eq!(
                parse_profile(text, profile).get("key").map(String::as_str),
                expected,
                "{text}"
            );
        }
    }
}
