//! Parses the flags of `callboard serve` in Go's syntax: `--f=v`, `--f v` or `-f v`, and `--f` or
//! `--f=true` for booleans.
//!
//! clap checks the names, suggests similar ones and renders the help. It does not know Go's syntax,
//! so `canonical` first converts each flag to `--name=value`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};

use super::error::{ConfigError, ValueSource};
use super::raw::{RawSetting, RawSettings, path_text};
use super::settings::{
    Kind, SETTINGS, Setting, SettingSupport, by_name, current_name, nearest_name,
};
use callboard_common::go_values::parse_bool;

/// The result of parsing a command line.
#[derive(Clone, Debug)]
pub enum ParsedArgs {
    Run(Flags),
    /// Print the help and exit.
    Help(HelpLength),
    /// Print the version and exit.
    Version,
}

/// How many options the help lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelpLength {
    /// The everyday options, for `-h`.
    Short,
    /// All options, for `--help`.
    Full,
}

/// The flags of a command line, with unparsed values.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    pub(super) raw: RawSettings,
    /// The value of `--config-file`, if set.
    pub(super) config_file: Option<String>,
    /// Whether `--check-config` was given.
    pub is_check: bool,
    /// The value of `proxy` that the subcommand implies, if any.
    pub(super) proxy: Option<&'static str>,
}

// Flags that are not options.
const CONFIG_FILE: &str = "config-file";
const CHECK_CONFIG: &str = "check-config";
const HELP: &str = "help";
const SHORT_HELP: &str = "h";
const VERSION: &str = "version";

/// Returns the `serve` command with all its flags, for parsing and for the help.
pub fn command() -> Command {
    let mut command = Command::new("serve")
        .about("Run a member")
        .long_about(
            "Run a member. Each flag --some-name can also be set with the environment variable \
             CALLBOARD_SOME_NAME or ETCD_SOME_NAME, or with the key some-name in a configuration \
             file.",
        )
        .args_override_self(true)
        .disable_help_flag(true)
        .disable_version_flag(true)
        .arg(
            Arg::new(CONFIG_FILE)
                .long(CONFIG_FILE)
                .value_name("FILE")
                .help("Read the options from this file (TOML, or etcd's YAML or JSON). Other flags and environment variables are ignored, unless merge-with-flags is set."),
        )
        .arg(
            Arg::new(CHECK_CONFIG)
                .long(CHECK_CONFIG)
                .action(ArgAction::SetTrue)
                .help("Validate the configuration and the certificates and keys that it names, then exit."),
        )
        .arg(
            Arg::new(SHORT_HELP)
                .short('h')
                .action(ArgAction::SetTrue)
                .help("List the everyday options."),
        )
        .arg(Arg::new(HELP).long(HELP).action(ArgAction::SetTrue).help("List all options."))
        .arg(Arg::new(VERSION).long(VERSION).action(ArgAction::SetTrue).help("Print the version."));
    for setting in SETTINGS {
        command = command.arg(argument(setting, setting.name));
        for alias in setting.aliases {
            command = command.arg(argument(setting, alias).hide(true));
        }
    }
    command
}

/// A switch of etcd 0.4 that users mistake for `--config-file`.
const OBSOLETE_CONFIG: &str = "config";

fn argument(setting: &Setting, name: &'static str) -> Arg {
    let value_name = match setting.kind {
        Kind::Text => "TEXT",
        Kind::Path => "PATH",
        Kind::Bool | Kind::Obsolete => "true|false",
        Kind::Count(..) | Kind::Signed => "NUMBER",
        Kind::Duration => "DURATION",
        Kind::Choice(_) => "WORD",
        Kind::Urls => "URLS",
        Kind::Members => "NAME=URL,...",
        Kind::List | Kind::Origins => "LIST",
    };
    let mut help = vec![setting.help.to_owned()];
    if let Kind::Choice(words) = setting.kind {
        let words: Vec<&str> = words.iter().copied().filter(|word| !word.is_empty()).collect();
        help.push(format!("[possible values: {}]", words.join(", ")));
    }
    if !setting.default.is_empty() {
        help.push(format!("[default: {}]", setting.default));
    }
    if setting.is_reloadable {
        help.push("[reloadable]".to_owned());
    }
    help.extend(match setting.support {
        SettingSupport::Used => None,
        SettingSupport::Ignored(_) => Some("[no effect]".to_owned()),
        SettingSupport::NotYet(_) => Some("[not supported]".to_owned()),
    });
    Arg::new(name)
        .long(name)
        .value_name(value_name)
        .action(ArgAction::Set)
        .help(help.join(" "))
        .help_heading(setting.section.title())
        .hide(setting.kind == Kind::Obsolete)
}

/// Parses the arguments that follow `serve`.
pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<ParsedArgs, ConfigError> {
    let mut texts = Vec::new();
    for arg in args {
        texts.push(arg.into_string().map_err(|arg| ConfigError::NotUtf8 {
            what: "argument".to_owned(),
            shown: arg.to_string_lossy().into_owned(),
        })?);
    }
    let (flags, stray) = canonical(texts)?;
    let matches =
        command().no_binary_name(true).try_get_matches_from(flags).map_err(config_error)?;
    if matches.get_flag(HELP) {
        return Ok(ParsedArgs::Help(HelpLength::Full));
    }
    if matches.get_flag(SHORT_HELP) {
        return Ok(ParsedArgs::Help(HelpLength::Short));
    }

    let mut flags = Flags { is_check: matches.get_flag(CHECK_CONFIG), ..Flags::default() };
    for setting in SETTINGS {
        for name in setting.names() {
            if let Some(text) = matches.get_one::<String>(name) {
                let source = ValueSource::Flag(name.to_owned());
                flags.raw.add(setting, RawSetting::new(text.clone(), source))?;
            }
        }
    }
    // Flags are checked even if a file replaces them: etcd parses the whole command line first.
    flags.raw.check_syntax()?;
    if let Some(arg) = stray {
        return Err(match flags.raw.get(OBSOLETE_CONFIG) {
            Some(_) => ConfigError::ObsoleteConfigFlag { arg },
            None => ConfigError::StrayArgument { arg },
        });
    }
    if matches.get_flag(VERSION) {
        return Ok(ParsedArgs::Version);
    }
    let path = matches.get_one::<String>(CONFIG_FILE).map(|path| path_text(path).to_owned());
    flags.config_file = path.filter(|path| !path.is_empty());
    Ok(ParsedArgs::Run(flags))
}

/// Converts arguments in Go's syntax to `--name=value`. Stops at the first argument that is not a
/// flag and returns it separately. Unknown names are kept for clap to report.
fn canonical(args: Vec<String>) -> Result<(Vec<String>, Option<String>), ConfigError> {
    let mut flags = Vec::new();
    let mut args = args.into_iter();
    while let Some(arg) = args.next() {
        let body = match arg.strip_prefix('-') {
            None | Some("") => return Ok((flags, Some(arg))),
            Some("-") => return Ok((flags, args.next())),
            Some(rest) => rest.strip_prefix('-').unwrap_or(rest),
        };
        if body.starts_with(['-', '=']) {
            return Err(ConfigError::FlagSyntax { arg });
        }
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        if let Some(current) = current_name(name) {
            let setting = ValueSource::Flag(name.to_owned());
            return Err(ConfigError::Renamed { setting, current: format!("--{current}") });
        }
        let is_switch = matches!(name, CHECK_CONFIG | HELP | SHORT_HELP | VERSION);
        let is_bare = by_name(name).map_or(is_switch, Setting::is_bare_flag);
        let is_known = is_bare || name == CONFIG_FILE || by_name(name).is_some();
        let value = match value {
            Some(value) => value.to_owned(),
            None if is_bare => "true".to_owned(),
            None if !is_known => {
                // The next argument may be a value or a flag; clap reports the name either way.
                flags.push(format!("--{name}"));
                return Ok((flags, None));
            }
            None => args
                .next()
                .ok_or_else(|| ConfigError::FlagWithoutValue { name: name.to_owned() })?,
        };
        match name {
            HELP => flags.push(format!("--{HELP}")), // Go ignores the value here
            SHORT_HELP => flags.push(format!("-{SHORT_HELP}")),
            CHECK_CONFIG | VERSION => match parse_bool(&value) {
                Some(true) => flags.push(format!("--{name}")),
                Some(false) => {}
                None => return Err(ConfigError::FlagSyntax { arg: format!("--{name}={value}") }),
            },
            _ => flags.push(format!("--{name}={value}")),
        }
    }
    Ok((flags, None))
}

/// Converts a clap error. After `canonical`, it is almost always an unknown name.
fn config_error(error: clap::Error) -> ConfigError {
    if error.kind() != ErrorKind::UnknownArgument {
        let arg = error.to_string().lines().next().unwrap_or_default().to_owned();
        return ConfigError::FlagSyntax { arg };
    }
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => texts.first().cloned(),
        _ => None,
    };
    let dashless = |text: String| text.trim_start_matches('-').to_owned();
    let invalid = context(ContextKind::InvalidArg).map_or_default(dashless);
    let ends_name = |c: char| c == '=' || c.is_whitespace(); // the message must be one line
    let name = invalid.split(ends_name).next().unwrap_or_default().to_owned();
    // clap also suggests long names that merely have the same letters.
    let longer = context(ContextKind::SuggestedArg).map(dashless).filter(|it| it.contains(&name));
    let longer = longer.filter(|it| by_name(it).is_none_or(|it| it.kind != Kind::Obsolete));
    let similar = match name.as_str() {
        "c" | "f" | "cfg" | "file" => Some(CONFIG_FILE),
        name if name.starts_with("conf") => {
            nearest_name(name).filter(|it| it.starts_with("conf")).or(Some(CONFIG_FILE))
        }
        "port" | "host" | "bind" | "listen" | "addr" | "address" => Some("listen-client-urls"),
        name => nearest_name(name).or(longer.as_deref()),
    };
    let suggestion = similar.map(|name| format!("--{name}"));
    ConfigError::UnknownFlag { name, suggestion }
}

impl Flags {
    /// Makes the process a proxy, regardless of the option `proxy`.
    pub fn set_proxy(&mut self, is_readonly: bool) {
        self.proxy = Some(if is_readonly { "readonly" } else { "on" });
    }

    /// Returns the value of each flag.
    pub(super) fn values(&self) -> impl Iterator<Item = (&'static Setting, RawSetting)> {
        SETTINGS.iter().filter_map(|setting| Some((setting, self.raw.get(setting.name)?.clone())))
    }
}
