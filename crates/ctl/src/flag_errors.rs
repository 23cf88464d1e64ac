//! Reproduces the error messages of Go's flag parser, which etcdctl scripts may match on.

use std::error::Error as _;

use callboard_client::{input::arguments::parse_number, settings::InvalidValue};
use callboard_common::{go_values, quoting::go_quoted};
use clap::error::{ContextKind, ErrorKind};

/// Returns the error message for arguments that clap rejected.
pub fn message(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map_or_default(ToString::to_string);
    let argument = context(ContextKind::InvalidArg);
    let flag = argument.split([' ', '[', '=']).next().unwrap_or_default();
    let value = context(ContextKind::InvalidValue);
    let shorthand = flag.strip_prefix('-').and_then(|flag| flag.chars().next());
    let shorthand = shorthand.filter(|_| !flag.starts_with("--"));
    match (error.kind(), shorthand) {
        (ErrorKind::InvalidSubcommand, _) => {
            let name = context(ContextKind::InvalidSubcommand);
            format!("unknown command {} for \"etcdctl\"", go_quoted(name.as_bytes()))
        }
        (ErrorKind::UnknownArgument, Some(letter)) => {
            format!("unknown shorthand flag: '{letter}' in {flag}")
        }
        (ErrorKind::UnknownArgument, None) => format!("unknown flag: {flag}"),
        (ErrorKind::InvalidValue, _) if value.is_empty() => {
            format!("flag needs an argument: {flag}")
        }
        _ if is_unknown_format(error) => "unsupported output format".to_owned(),
        (ErrorKind::InvalidValue | ErrorKind::ValueValidation, _) => {
            let cause = cause(error, &value);
            format!("invalid argument {} for \"{flag}\" flag: {cause}", go_quoted(value.as_bytes()))
        }
        _ => error.to_string().trim_start_matches("error: ").trim_end().to_owned(),
    }
}

/// Returns the option if the error is an empty `--cacert`, `--cert` or `--key`.
pub fn empty_tls_option(error: &clap::Error) -> Option<&'static str> {
    let context = |kind| error.get(kind).map_or_default(ToString::to_string);
    let is_empty =
        error.kind() == ErrorKind::InvalidValue && context(ContextKind::InvalidValue).is_empty();
    let argument = context(ContextKind::InvalidArg);
    let flag = argument.split(' ').next();
    ["--cacert", "--cert", "--key"].into_iter().find(|option| is_empty && flag == Some(option))
}

/// Whether the error is an unknown `--write-out` value.
pub fn is_unknown_format(error: &clap::Error) -> bool {
    let context = |kind| error.get(kind).map_or_default(ToString::to_string);
    error.kind() == ErrorKind::InvalidValue
        && context(ContextKind::InvalidArg).starts_with("--write-out")
        && !context(ContextKind::InvalidValue).is_empty()
}

/// Returns Go's reason for rejecting a value.
fn cause(error: &clap::Error, value: &str) -> String {
    let quoted = go_quoted(value.as_bytes());
    let invalid = error.source().and_then(|source| source.downcast_ref());
    if invalid == Some(&InvalidValue::Boolean) {
        return format!("strconv.ParseBool: parsing {quoted}: invalid syntax");
    }
    if invalid == Some(&InvalidValue::Duration) {
        let is_number = go_values::parse_duration(&format!("{value}s")).is_some();
        let problem = if is_number && !value.is_empty() {
            "missing unit in duration"
        } else {
            "invalid duration"
        };
        return format!("time: {problem} {quoted}");
    }
    let invalid = || format!("strconv.ParseInt: parsing {quoted}: invalid syntax");
    parse_number(value, 10).err().map_or_else(invalid, |error| error.to_string())
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use callboard_client::settings::Program;

    use crate::parse;

    #[test]
    fn argument_errors_match_go() {
        for (line, message) in [
            ("watsch a", r#"unknown command "watsch" for "etcdctl""#),
            ("get --foo=1 a", "unknown flag: --foo"),
            ("get -z a", "unknown shorthand flag: 'z' in -z"),
            ("get a --limit", "flag needs an argument: --limit"),
            ("get a -w xml", "unsupported output format"),
            (
                "get a --limit x",
                r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#,
            ),
            (
                "get a --limit 99999999999999999999",
                "invalid argument \"99999999999999999999\" for \"--limit\" flag: strconv.ParseInt: \
                 parsing \"99999999999999999999\": value out of range",
            ),
            (
                "get a --prefix=x",
                r#"invalid argument "x" for "--prefix" flag: strconv.ParseBool: parsing "x": invalid syntax"#,
            ),
            (
                "get a --command-timeout 5",
                r#"invalid argument "5" for "--command-timeout" flag: time: missing unit in duration "5""#,
            ),
            (
                "get a --dial-timeout soon",
                r#"invalid argument "soon" for "--dial-timeout" flag: time: invalid duration "soon""#,
            ),
        ] {
            let args = line.split(' ').map(Into::into).collect();
            let error =
                parse::<crate::CommandLine>(Program::Etcdctl, args, &HashMap::new()).err().unwrap();
            assert_eq!(super::message(&error), message, "{line}");
        }
    }
}
