//! The `AWS_*` variables that configure the S3 client.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fmt,
    path::Path,
    sync::Arc,
};

/// Variables that are alternatives, or work only together. All of a group come from one place.
const GROUPS: [&[&str]; 3] = [
    &[
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_SKIP_SIGNATURE",
        "AWS_PROFILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    ],
    &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
    &["AWS_REGION", "AWS_DEFAULT_REGION"],
];

/// The beginnings of the variables that select a host's own identity.
const HOST_PREFIXES: [&str; 4] = ["AWS_PROFILE", "AWS_ROLE_", "AWS_CONTAINER_", "AWS_METADATA_"];

/// The variables of this process, and defaults for those that it lacks.
#[derive(Clone, Default)]
pub struct AwsEnvironment {
    defaults: Arc<BTreeMap<String, String>>,
    /// Whether the shared files and the CA bundle count as missing, so that only variables are checked.
    pub(super) ignores_files: bool,
}

/// Omits the values, which include secrets.
impl fmt::Debug for AwsEnvironment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.defaults.keys()).finish()
    }
}

impl AwsEnvironment {
    /// Takes the defaults from the variables of members on other hosts, except those that have a
    /// meaning only there.
    pub fn with_defaults(variables: &BTreeMap<String, String>) -> AwsEnvironment {
        let process = AwsEnvironment::default();
        let defaults = usable_defaults(variables, |name| process.variable(name).is_some());
        AwsEnvironment { defaults: Arc::new(defaults), ignores_files: false }
    }

    pub(super) fn without_files(&self) -> AwsEnvironment {
        AwsEnvironment { ignores_files: true, ..self.clone() }
    }

    /// Returns a variable unless it is empty. A Kubernetes Secret often ends with a line break.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let values = [env::var(name).ok(), self.defaults.get(name).cloned()];
        values.into_iter().flatten().map(|it| it.trim().to_owned()).find(|it| !it.is_empty())
    }

    /// Returns the names of the `AWS_*` variables.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let own = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        own.filter(|name| name.starts_with("AWS_")).chain(self.defaults.keys().cloned()).collect()
    }
}

fn usable_defaults(
    variables: &BTreeMap<String, String>,
    is_set: impl Fn(&str) -> bool,
) -> BTreeMap<String, String> {
    let mut defaults = variables.clone();
    defaults.retain(|name, value| {
        let is_of_host = name.ends_with("_FILE")
            || HOST_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || (name == "AWS_CA_BUNDLE" && !Path::new(value).exists());
        let group = GROUPS.iter().find(|group| group.contains(&name.as_str()));
        let is_replaced = group.is_some_and(|group| group.iter().any(|other| is_set(other)));
        name.starts_with("AWS_") && !is_of_host && !is_replaced
    });
    defaults
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_never_mix_with_the_variables_of_the_process() {
        let names = "AWS_ACCESS_KEY_ID AWS_SESSION_TOKEN AWS_ENDPOINT_URL_S3 AWS_PROFILE \
                     AWS_CONFIG_FILE AWS_CA_BUNDLE AWS_ROLE_ARN ETCD_LOG_LEVEL";
        let variables = names.split(' ').map(|name| (name.into(), "/missing".into())).collect();
        for (set, expected) in [
            ("", "AWS_ACCESS_KEY_ID AWS_ENDPOINT_URL_S3 AWS_SESSION_TOKEN"),
            ("AWS_ACCESS_KEY_ID", "AWS_ENDPOINT_URL_S3"),
            ("AWS_PROFILE", "AWS_ENDPOINT_URL_S3"),
            ("AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID AWS_SESSION_TOKEN"),
        ] {
            let defaults = usable_defaults(&variables, |name| name == set);
            assert_eq!(defaults.into_keys().collect::<Vec<_>>().join(" "), expected, "{set}");
        }
    }
}
