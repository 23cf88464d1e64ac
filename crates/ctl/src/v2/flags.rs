//! Parses Go-style command lines: a flag has one or two dashes, and its value either follows `=` or
//! is the next argument.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    time::Duration,
};

use callboard_common::go_values::{parse_bool, parse_i64, parse_limit};

#[derive(Debug)]
pub struct Flag {
    /// The names, without dashes. Values are read under the first one.
    pub names: &'static [&'static str],
    pub kind: Kind,
    /// One line for the help, with the default.
    pub help: &'static str,
}

/// The kind of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A boolean. Without a value it is true.
    Switch,
    /// An integer.
    Number,
    /// Any text. If the flag is repeated, the last one is used.
    Text,
    /// Any text. The flag may be repeated.
    List,
    /// A duration, like `5s`.
    Duration,
}

/// The help flag, which all commands accept.
pub const HELP: Flag = Flag { names: &["help", "h"], kind: Kind::Switch, help: "show this help" };

/// Whether flags may follow positional arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Flag parsing stops at the first positional argument, which is a command name.
    FlagsFirst,
    /// Flags may appear anywhere before `--`.
    Any,
}

/// A parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// The arguments that are not flags.
    pub arguments: Vec<OsString>,
    /// The number of arguments before `--`, if present.
    pub before_separator: Option<usize>,
    values: BTreeMap<&'static str, Vec<OsString>>,
}

impl Parsed {
    /// Whether a switch is on.
    pub fn is_on(&self, name: &str) -> bool {
        parse_bool(&self.text(name).to_string_lossy()).unwrap_or(false)
    }

    /// Returns a flag's value, or an empty string.
    pub fn text(&self, name: &str) -> &OsStr {
        self.list(name).last().map_or(OsStr::new(""), OsString::as_os_str)
    }

    /// Returns all values of a flag.
    pub fn list(&self, name: &str) -> &[OsString] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of a flag, or 0. A negative index wraps, as in etcdctl.
    pub fn number(&self, name: &str) -> i64 {
        parse_i64(&self.text(name).to_string_lossy()).unwrap_or(0)
    }

    /// Returns the value of a flag, if it is set.
    pub fn duration(&self, name: &str) -> Option<Duration> {
        parse_limit(&self.text(name).to_string_lossy())
    }
}

/// Why a command line is invalid. The messages are those of Go's flag parser.
#[derive(Debug, thiserror::Error)]
pub enum FlagError {
    #[error("flag needs an argument: -{0}")]
    MissingValue(String),
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("invalid boolean value {value:?} for -{name}: parse error")]
    InvalidBoolean { name: String, value: String },
    #[error("invalid value {value:?} for flag -{name}: parse error")]
    InvalidValue { name: String, value: String },
}

pub fn parse(
    flags: &'static [Flag],
    args: impl IntoIterator<Item = OsString>,
    order: Order,
) -> Result<Parsed, FlagError> {
    let mut parsed = Parsed::default();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            parsed.before_separator = Some(parsed.arguments.len());
            break;
        }
        let known = split(&arg).and_then(|(name, value)| {
            let mut all = flags.iter().chain([&HELP]);
            Some((all.find(|flag| flag.names.iter().any(|known| *known == name))?, name, value))
        });
        match known {
            Some((flag, name, value)) => {
                let value = match value {
                    Some(value) => value.to_owned(),
                    None if flag.kind == Kind::Switch => "true".into(),
                    None => args
                        .next()
                        .ok_or_else(|| FlagError::MissingValue(name.display().to_string()))?,
                };
                check(flag.kind, name, &value)?;
                parsed.values.entry(flag.names[0]).or_default().push(value);
            }
            // A value may begin with a dash.
            None if arg.as_bytes().starts_with(b"-")
                && arg != "-"
                && parsed.arguments.is_empty() =>
            {
                return Err(match split(&arg) {
                    Some((name, _)) => FlagError::Unknown(name.display().to_string()),
                    None => FlagError::Syntax(arg.display().to_string()),
                });
            }
            None => parsed.arguments.push(arg),
        }
        if order == Order::FlagsFirst && !parsed.arguments.is_empty() {
            break;
        }
    }
    parsed.arguments.extend(args);
    Ok(parsed)
}

/// Splits a flag into its name and value. Returns `None` if `arg` is not a flag.
fn split(arg: &OsStr) -> Option<(&OsStr, Option<&OsStr>)> {
    let rest = arg.as_bytes().strip_prefix(b"-")?;
    let rest = rest.strip_prefix(b"-").unwrap_or(rest);
    let name_len = rest.iter().position(|byte| *byte == b'=').unwrap_or(rest.len());
    let (name, value) = rest.split_at(name_len);
    let is_name = !name.is_empty() && !name.starts_with(b"-");
    is_name.then(|| (OsStr::from_bytes(name), value.get(1..).map(OsStr::from_bytes)))
}

fn check(kind: Kind, name: &OsStr, value: &OsStr) -> Result<(), FlagError> {
    let (name, value) = (name.display().to_string(), value.display().to_string());
    let is_valid = match kind {
        Kind::Text | Kind::List => true,
        Kind::Number => parse_i64(&value).is_some(),
        Kind::Duration => parse_limit(&value).is_some(),
        Kind::Switch => parse_bool(&value).is_some(),
    };
    if is_valid {
        Ok(())
    } else if kind == Kind::Switch {
        Err(FlagError::InvalidBoolean { name, value })
    } else {
        Err(FlagError::InvalidValue { name, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLAGS: &[Flag] = &[
        Flag { names: &["recursive", "r"], kind: Kind::Switch, help: "" },
        Flag { names: &["ttl"], kind: Kind::Number, help: "" },
        Flag { names: &["roles"], kind: Kind::List, help: "" },
    ];

    fn parsed(line: &str, order: Order) -> Result<Parsed, FlagError> {
        parse(FLAGS, line.split_whitespace().map(OsString::from), order)
    }

    #[test]
    fn flags_may_follow_arguments() {
        for (line, arguments, is_recursive, ttl) in [
            ("key value", "key value", false, 0),
            ("-r key value -ttl 0x10", "key value", true, 16),
            ("key --recursive value --ttl=5", "key value", true, 5),
            ("key --ttl -5 -r=false", "key", false, -5),
            ("key -1", "key -1", false, 0),
            ("key - -x --=", "key - -x --=", false, 0),
            ("key -- -r", "key -r", false, 0),
            ("-- -r", "-r", false, 0),
        ] {
            let parsed = parsed(line, Order::Any).unwrap();
            assert_eq!(parsed.arguments.join(OsStr::new(" ")), arguments, "{line}");
            assert_eq!(
                (parsed.is_on("recursive"), parsed.number("ttl")),
                (is_recursive, ttl),
                "{line}"
            );
        }
        let parsed = parsed("--roles a -r get -r --roles b", Order::FlagsFirst).unwrap();
        assert_eq!((parsed.list("roles").len(), parsed.arguments.len()), (1, 4));
    }

    #[test]
    fn errors_match_go() {
        for (line, error) in [
            ("-x key", "flag provided but not defined: -x"),
            ("--ttl", "flag needs an argument: -ttl"),
            ("key --ttl x", "invalid value \"x\" for flag -ttl: parse error"),
            ("key -r=x", "invalid boolean value \"x\" for -r: parse error"),
            ("---r", "bad flag syntax: ---r"),
            ("--=r", "bad flag syntax: --=r"),
        ] {
            assert_eq!(parsed(line, Order::Any).unwrap_err().to_string(), error, "{line}");
        }
    }
}
