//! Reads global options from environment variables.

use std::ffi::{OsStr, OsString};

use callboard_common::go_values::{parse_bool, parse_duration, unquoted};

use crate::settings::{self, Environment, Program};

/// Returns the value that the environment gives `option`, in the notation of its flag.
///
/// Environment files keep quotes and carriage returns that a shell would remove, so they are
/// stripped from everything except credentials. A duration without a unit is in seconds. Like the
/// original, `etcdctl` ignores an invalid duration or boolean.
pub fn option_value(program: Program, environment: &Environment, option: &str) -> Option<OsString> {
    let value =
        settings::variables(option).iter().find_map(|name| environment.get(OsStr::new(name)))?;
    let text = match value.to_str() {
        Some(text) if !matches!(option, "user" | "password") => unquoted(text),
        _ => return Some(value.clone()).filter(|value| !value.is_empty()),
    };
    let is_valid = match option {
        "command-timeout" | "dial-timeout" | "keepalive-time" | "keepalive-timeout" => {
            if text.parse::<u32>().is_ok() {
                return Some(format!("{text}s").into());
            }
            parse_duration(text).is_some()
        }
        "cluster" | "debug" | "hex" => parse_bool(text).is_some(),
        _ if option.starts_with("insecure-") => parse_bool(text).is_some(),
        _ => true,
    };
    (!text.is_empty() && (is_valid || program == Program::Callboard)).then(|| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_environment_files_have_them() {
        for (name, value, option, expected) in [
            ("ETCDCTL_CACERT", "\"/etc/ca.pem\"\r", "cacert", Some("/etc/ca.pem")),
            ("ETCDCTL_CACERT", "''", "cacert", None),
            ("ETCDCTL_PASSWORD", "\"a\" ", "password", Some("\"a\" ")),
            ("ETCDCTL_DIAL_TIMEOUT", "3", "dial-timeout", Some("3s")),
            ("ETCDCTL_DIAL_TIMEOUT", "soon", "dial-timeout", None),
            ("ETCDCTL_HEX", "yes", "hex", None),
            ("ETCDCTL_MAX_REQUEST_BYTES", "9", "max-request-bytes", Some("9")),
            ("CALLBOARD_MAX_REQUEST_BYTES", "9", "max-request-bytes", None),
        ] {
            let environment = Environment::from([(name.into(), value.into())]);
            let actual = option_value(Program::Etcdctl, &environment, option);
            assert_eq!(actual, expected.map(OsString::from), "{name}={value}");
        }
    }
}
