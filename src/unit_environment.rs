//! Reads the flags and variables that the systemd unit passes to a member.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _};

use callboard_client::{error::CommandError, input::quoting::split_words};

use crate::config::{
    ConfigError,
    env::Variables,
    flags::{self, Flags, ParsedArgs},
    unquoted,
};

/// Parses the unit's variables, and the flags in `DAEMON_ARGS` followed by `extra`.
pub fn inputs(
    variables: BTreeMap<String, String>,
    extra: &[OsString],
) -> Result<(Flags, Variables), CommandError> {
    let mut args = words(variables.get("DAEMON_ARGS").map_or("", String::as_str))?;
    args.extend_from_slice(extra);
    let invalid = |error: ConfigError| CommandError::input(format!("callboard.service: {error}"));
    let ParsedArgs::Run(flags) = flags::parse(args).map_err(invalid)? else {
        return Err(CommandError::input("DAEMON_ARGS does not start a member"));
    };
    let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
    Ok((flags, Variables::new(variables).map_err(invalid)?))
}

pub fn words(text: &str) -> Result<Vec<OsString>, CommandError> {
    let words = split_words(text.as_bytes())
        .map_err(|_| CommandError::input("a variable of the service has invalid quotes"))?;
    Ok(words.into_iter().map(OsString::from_vec).collect())
}

/// Returns the variables in the text of an environment file.
pub fn assignments(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), unquoted(value).to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_files_are_read_as_systemd_reads_them() {
        let text = "# A=0\r\n; A=0\n A = 1\r\n\nB=\"--x=2 \\\n  --y\"\nC=\n";
        let found = assignments(text);
        let found: Vec<_> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["A=1", "B=--x=2  --y", "C="]);
    }
}
