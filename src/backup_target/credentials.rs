//! Reads AWS credentials from the shared credentials file, `~/.aws/credentials`.

use std::{env, fs, path::PathBuf};

/// The credentials of an AWS profile.
#[derive(PartialEq)]
pub(super) struct AwsCredentials {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token; only temporary credentials have one.
    pub token: Option<String>,
}

/// Reads the credentials of the profile named by `AWS_PROFILE`, or of `default`.
pub(super) fn credentials_from_file() -> Option<AwsCredentials> {
    let path = env::var_os("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from);
    let path = path.or_else(|| Some(env::home_dir()?.join(".aws/credentials")))?;
    let profile = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    parse_profile(&fs::read_to_string(path).ok()?, &profile)
}

fn parse_profile(text: &str, profile: &str) -> Option<AwsCredentials> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let section = lines.skip_while(|line| {
        line.strip_prefix('[').and_then(|line| line.strip_suffix(']')).map(str::trim)
            != Some(profile)
    });
    let (mut id, mut secret, mut token) = (None, None, None);
    for line in section.skip(1).take_while(|line| !line.starts_with('[')) {
        let Some((name, value)) = line.split_once('=') else { continue };
        match name.trim().to_ascii_lowercase().as_str() {
            "aws_access_key_id" => id = Some(value.trim().to_owned()),
            "aws_secret_access_key" => secret = Some(value.trim().to_owned()),
            "aws_session_token" => token = Some(value.trim().to_owned()),
            _ => {}
        }
    }
    Some(AwsCredentials { id: id?, secret: secret?, token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_from_the_named_profile() {
        let text = "[other]\naws_access_key_id=x\n\r\n[ default ]\r\n# a comment\r\naws_access_key_id = a\r\n\
                    aws_secret_access_key = b=c\r\n[last]\naws_secret_access_key = z\n";
        let credentials =
            |token| Some(AwsCredentials { id: "a".into(), secret: "b=c".into(), token });
        assert!(parse_profile(text, "default") == credentials(None));
        assert!(parse_profile(text, "other").is_none() && parse_profile(text, "none").is_none());
        let text =
            "\u{feff}[p]\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b=c\naws_session_token=t";
        assert!(parse_profile(text, "p") == credentials(Some("t".into())));
    }
}
