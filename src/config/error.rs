//! Configuration errors. Each has a one-line message and etcd's exit status.

use std::fmt;
use std::path::{Path, PathBuf};

/// The exit status for an invalid configuration. Scripts and service managers rely on etcd's
/// values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitStatus {
    /// 1: any other error.
    Failure,
    /// 2: an unknown flag, or a flag whose value cannot be parsed.
    Usage,
}

impl ExitStatus {
    /// Returns the numeric status.
    pub fn code(self) -> u8 {
        match self {
            ExitStatus::Failure => 1,
            ExitStatus::Usage => 2,
        }
    }
}

/// Where a value was set, for use in messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// A command-line flag with this name, without dashes.
    Flag(String),
    /// An environment variable.
    Variable(String),
    /// A key of a configuration file.
    Key(String, PathBuf),
    /// The subcommand that was called.
    Command(&'static str),
    /// The default of the option with this name.
    Default(&'static str),
}

impl fmt::Display for ValueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueSource::Flag(name) => write!(f, "--{name}"),
            ValueSource::Variable(name) => f.write_str(name),
            ValueSource::Key(key, file) => write!(f, "key {key} in {}", file.display()),
            ValueSource::Command(name) => write!(f, "command {name}"),
            ValueSource::Default(name) => write!(f, "--{name} (default)"),
        }
    }
}

/// An error that prevents startup. Values are escaped so that each message is one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The value cannot be parsed.
    #[error("invalid value {value:?} for {setting}: expected {expected}")]
    Syntax {
        /// Where the value was set.
        setting: ValueSource,
        /// The text of the value.
        value: String,
        /// A description of the valid values.
        expected: String,
    },
    /// The value can be parsed, but a rule forbids it.
    #[error("invalid value {value:?} for {setting}: {reason}")]
    Rule {
        /// Where the value was set.
        setting: ValueSource,
        /// The text of the value.
        value: String,
        /// The rule that the value breaks.
        reason: String,
    },
    /// The value requires an etcd feature that this version lacks.
    #[error("unsupported value {value:?} for {setting}: this version does not support {feature}")]
    NotInThisVersion {
        /// Where the value was set.
        setting: ValueSource,
        /// The text of the value.
        value: String,
        /// The missing feature.
        feature: String,
    },
    /// No option has this name.
    #[error("unknown flag --{name}{}; see `callboard serve --help`", did_you_mean(.suggestion.as_deref()))]
    UnknownFlag {
        /// The name, without dashes.
        name: String,
        /// The flag with the most similar name.
        suggestion: Option<String>,
    },
    /// An option is set under a name that it no longer has.
    #[error("{setting} has been renamed; use {current}")]
    Renamed {
        /// Where the value was set.
        setting: ValueSource,
        /// The current name, in the same form.
        current: String,
    },
    /// The value of a flag is missing.
    #[error("flag needs an argument: --{name}=VALUE")]
    FlagWithoutValue {
        /// The name, without dashes.
        name: String,
    },
    /// A malformed flag, such as `---x` or `-=x`.
    #[error("bad flag syntax: {arg:?}; expected --name=value or --name value")]
    FlagSyntax { arg: String },
    #[error("{arg:?} is not a valid flag; expected --name=value or --name value")]
    StrayArgument { arg: String },
    /// An argument follows `--config`, which takes none.
    #[error("{arg:?} is not a valid flag, and --config has no effect; did you mean --config-file?")]
    ObsoleteConfigFlag { arg: String },
    /// An argument or a variable is not valid UTF-8.
    #[error("{what}: not valid UTF-8: {shown:?}")]
    NotUtf8 {
        /// `argument`, or `variable` with its name.
        what: String,
        /// The text, with replacement characters for the invalid bytes.
        shown: String,
    },
    /// A flag and an environment variable set the same option. The message is etcd's.
    #[error(
        "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag --{flag} (either unset environment variable or disable flag)"
    )]
    Conflict { variable: String, flag: String },
    /// An option is set under two of its names.
    #[error("{first} and {second} are the same option; set only one")]
    Twice {
        /// The first occurrence.
        first: ValueSource,
        /// The second occurrence.
        second: ValueSource,
    },
    /// The configuration file cannot be read.
    #[error("configuration file {}: {reason}", path.display())]
    File {
        path: PathBuf,
        /// The cause, on one line.
        reason: String,
    },
    /// The member would create a store although a part of the configuration leads to one.
    #[error("{} holds a store, but the data directory {} does not: {advice}", existing.display(), data_dir.display())]
    IgnoredStore {
        /// The cause and the next step.
        advice: String,
        /// The directory with the store.
        existing: PathBuf,
        /// The data directory in effect.
        data_dir: PathBuf,
    },
    /// The host in one of this member's peer URLs has no address, perhaps only for now.
    #[error(
        "cannot resolve {url} in DNS to compare --initial-advertise-peer-urls with --initial-cluster: {reason}"
    )]
    Unresolved { url: String, reason: String },
    /// A TOML file has an unknown key.
    #[error("unknown key {key} in {}{}", path.display(), did_you_mean(.suggestion.as_deref()))]
    UnknownKey {
        path: PathBuf,
        /// The key, prefixed with the names of its tables.
        key: String,
        /// The most similar key.
        suggestion: Option<String>,
    },
}

impl ConfigError {
    pub fn exit_status(&self) -> ExitStatus {
        match self {
            ConfigError::Syntax { setting: ValueSource::Flag(_), .. }
            | ConfigError::Renamed { setting: ValueSource::Flag(_), .. }
            | ConfigError::UnknownFlag { .. }
            | ConfigError::FlagWithoutValue { .. }
            | ConfigError::FlagSyntax { .. } => ExitStatus::Usage,
            _ => ExitStatus::Failure,
        }
    }

    pub(super) fn file(path: &Path, reason: impl fmt::Display) -> ConfigError {
        // Parsers report errors on several lines. The log needs one line.
        let reason = reason.to_string();
        let lines: Vec<&str> = reason.lines().map(str::trim).filter(|l| !l.is_empty()).collect();
        ConfigError::File { path: path.to_owned(), reason: lines.join("; ") }
    }
}

/// Returns the message suffix `, did you mean …?`, or nothing if there is no suggestion.
pub(super) fn did_you_mean(suggestion: Option<&str>) -> String {
    suggestion.map_or_default(|name| format!(", did you mean {name}?"))
}
