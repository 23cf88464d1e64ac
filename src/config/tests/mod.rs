//! Configuration tests. They pass their own arguments and variables, never those of the process.

mod auth_token;
mod command_line;
mod files;
mod ignored;
mod merging;
mod services;
mod shipped;
mod spelling;
mod table;

use std::ffi::OsString;
use std::path::Path;

use super::env::Variables;
use super::flags::ParsedArgs;
use super::*;

fn try_load(args: &[&str], env: &[(&str, &str)]) -> Result<LoadedConfig, ConfigError> {
    let variables =
        Variables::new(env.iter().map(|(n, v)| (OsString::from(n), OsString::from(v))))?;
    match flags::parse(args.iter().map(OsString::from))? {
        ParsedArgs::Run(flags) => load(&flags, &variables),
        other => panic!("{other:?}"),
    }
}

fn loaded(args: &[&str], env: &[(&str, &str)]) -> LoadedConfig {
    try_load(args, env).unwrap_or_else(|error| panic!("{args:?} {env:?}: {error}"))
}

fn config(args: &[&str]) -> Config {
    loaded(args, &[]).config
}

/// Returns the error message, which must be one line, and the exit status.
fn rejected(args: &[&str], env: &[(&str, &str)]) -> (String, u8) {
    let error = try_load(args, env).err().unwrap_or_else(|| panic!("{args:?} {env:?} is valid"));
    let line = error.to_string();
    assert_eq!(line.lines().count(), 1, "{line}");
    (line, error.exit_status().code())
}

fn from_file(name: &str, text: &str) -> Result<LoadedConfig, ConfigError> {
    load_text(Path::new(name), text)
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(64))]

    #[test]
    fn any_arguments_are_accepted_or_rejected_in_one_line(
        args in proptest::collection::vec("(-{0,3}(name|wal-dir|pre-vote|x|h|v|cors)?=?)?.{0,6}", 0..4),
    ) {
        if let Err(error) = flags::parse(args.iter().map(OsString::from)) {
            assert_eq!(error.to_string().lines().count(), 1, "{error}");
        }
    }

    #[test]
    fn any_file_is_accepted_or_rejected_in_one_line(text in "([a-z:=\\[\\]{}'\"&*#! 0-9-]|\n){0,60}") {
        for name in ["x", "x.toml", "x.yaml"] {
            if let Err(error) = from_file(name, &text) {
                assert_eq!(error.to_string().lines().count(), 1, "{error}");
            }
        }
    }
}
