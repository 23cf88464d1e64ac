//! Describes an option: its names, type, help text and valid values. [`SETTINGS`] lists them all.

mod table;
mod unit;
pub(super) mod value;

pub use self::{
    table::{
        CHECKPOINTS_LEASES, COMPARES_AFTER_COMPACTION, COMPARES_AT_STARTUP, Config, SETTINGS,
        STOPS_FOR_DEFRAGMENTATION,
    },
    unit::Unit,
};
use super::url::Url;
use callboard_common::go_values::{parse_bool, parse_i64, parse_limit, parse_u64, unquoted};

/// Alternative spellings of values, as (option, alias, value).
const VALUE_ALIASES: [(&str, &str, &str); 1] = [("log-level", "warning", "warn")];

/// The names that options no longer have, each with the current one. They are errors everywhere,
/// because an unknown variable or YAML key would only be ignored.
const FORMER_NAMES: [(&str, &str); 1] = [("backup-copy-interval", "backup-full-interval")];

/// The type of an option's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A file or directory. Empty means not set.
    Path,
    /// A boolean in Go's notation. On the command line, a flag without a value is `true`.
    Bool,
    /// An unsigned integer with its minimum and maximum.
    Count(u64, u64),
    /// A signed integer.
    Signed,
    /// A duration in Go's notation.
    Duration,
    /// One of a few words.
    Choice(&'static [&'static str]),
    /// Comma-separated URLs. May be empty only if the default is.
    Urls,
    /// `name=url,name=url`. Empty means not set. [`Setting::check`] accepts any text and `build`
    /// parses it, because etcd exits with status 1 rather than 2 if it is invalid.
    Members,
    /// Comma-separated web origins, `*` or `none`.
    Origins,
    /// Comma-separated words, or an array in a file.
    List,
    /// A flag that etcd itself has ignored since 2.0. Any value, or none.
    Obsolete,
}

/// Whether this version uses an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSupport {
    /// It does what its help says.
    Used,
    /// It is accepted but has no effect, for this reason, which is logged. Ignoring it is harmless.
    Ignored(&'static str),
    /// It requires this missing feature. Any value but the default prevents startup, because the
    /// user would be relying on the feature.
    NotYet(&'static str),
}

/// The section of an option in the help and in `config/callboard.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    Member,
    Storage,
    Clustering,
    Clients,
    Services,
    Mailbox,
    Monitoring,
    Logging,
    Auth,
    Tls,
    Discovery,
    Unsafe,
    WithoutEffect,
}

impl Section {
    /// Returns the heading of the section.
    pub fn title(self) -> &'static str {
        match self {
            Section::Member => "Member",
            Section::Storage => "Storage",
            Section::Clustering => "Clustering",
            Section::Clients => "Clients",
            Section::Services => "Service discovery",
            Section::Mailbox => "Mailboxes",
            Section::Monitoring => "Monitoring",
            Section::Logging => "Logging",
            Section::Auth => "Authentication",
            Section::Tls => "TLS",
            Section::Discovery => "Discovery and proxy",
            Section::Unsafe => "Unsafe",
            Section::WithoutEffect => "Accepted for etcd compatibility",
        }
    }
}

/// A value that has the wrong type for its option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}")]
pub struct InvalidValue {
    /// A description of the valid values.
    pub expected: String,
}

/// One option: a row of [`SETTINGS`].
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent property")]
pub struct Setting {
    /// The current name, from which the file key, the flag and the variable are derived.
    pub name: &'static str,
    /// Former names, which are still accepted but not shown in `--help`.
    pub aliases: &'static [&'static str],
    /// The section in the help.
    pub section: Section,
    /// The type of the value.
    pub kind: Kind,
    /// What a number counts, if the value may also be written with a unit.
    pub unit: Option<Unit>,
    /// The default, in the notation that users write.
    pub default: &'static str,
    /// One or two sentences for users, with the unit.
    pub help: &'static str,
    /// Whether the option has an effect.
    pub support: SettingSupport,
    /// Whether etcd has an option with this name.
    pub is_in_etcd: bool,
    /// Whether all members should have the same value.
    pub is_cluster_wide: bool,
    /// Whether a running member applies a new value when it reloads its configuration file.
    pub is_reloadable: bool,
    /// Whether the option matters only to a member without data, so that a change needs no restart.
    pub is_for_bootstrap: bool,
    /// Whether a proxy uses the option. It also uses those for TLS and logging, and `proxy-*`.
    pub is_for_proxy: bool,
    /// Whether an empty value counts as not set, as in etcd.
    pub is_empty_unset: bool,
    /// Whether 0, or an empty text or list, selects the default.
    pub is_zero_default: bool,
    /// The option without which this one has no effect.
    pub needs: Option<&'static str>,
}

/// The constructor and the modifiers for the rows of the table.
impl Setting {
    const fn new(
        section: Section,
        name: &'static str,
        kind: Kind,
        default: &'static str,
        help: &'static str,
    ) -> Setting {
        Setting {
            name,
            aliases: &[],
            section,
            kind,
            unit: None,
            default,
            help,
            support: SettingSupport::Used,
            is_in_etcd: true,
            is_cluster_wide: false,
            is_reloadable: matches!(section, Section::Mailbox),
            is_for_bootstrap: false,
            is_for_proxy: false,
            is_empty_unset: matches!(kind, Kind::Urls),
            is_zero_default: false,
            needs: None,
        }
    }
    const fn aliases(self, aliases: &'static [&'static str]) -> Setting {
        Setting { aliases, ..self }
    }
    const fn unit(self, unit: Unit) -> Setting {
        Setting { unit: Some(unit), ..self }
    }
    const fn ignored(self, why: &'static str) -> Setting {
        Setting { support: SettingSupport::Ignored(why), ..self }
    }
    const fn not_yet(self, feature: &'static str) -> Setting {
        Setting { support: SettingSupport::NotYet(feature), ..self }
    }
    const fn not_in_etcd(self) -> Setting {
        Setting { is_in_etcd: false, ..self }
    }
    const fn cluster_wide(self) -> Setting {
        Setting { is_cluster_wide: true, ..self }
    }
    const fn reloadable(self) -> Setting {
        Setting { is_reloadable: true, ..self }
    }
    const fn for_bootstrap(self) -> Setting {
        Setting { is_for_bootstrap: true, ..self }
    }
    const fn for_proxy(self) -> Setting {
        Setting { is_for_proxy: true, ..self }
    }
    const fn empty_is_unset(self) -> Setting {
        Setting { is_empty_unset: true, ..self }
    }
    const fn zero_is_default(self) -> Setting {
        Setting { is_zero_default: true, ..self }
    }
    const fn needs(self, option: &'static str) -> Setting {
        Setting { needs: Some(option), ..self }
    }
}

impl Setting {
    /// Returns all names of the option, the current one first.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// Whether a flag without a value means `true`.
    pub fn is_bare_flag(&self) -> bool {
        matches!(self.kind, Kind::Bool | Kind::Obsolete)
    }

    /// Strips the whitespace and quotes that unit files, environment files and Windows editors add
    /// around a value, drops empty list entries, normalizes the case of a choice, and converts a
    /// value with a unit to a plain number.
    pub fn normalize(&self, text: &str) -> String {
        let text = unquoted(text);
        match self.kind {
            Kind::Choice(words) => {
                let word = words.iter().copied().find(|word| word.eq_ignore_ascii_case(text));
                let other = VALUE_ALIASES.iter().find(|(name, other, _)| {
                    *name == self.name && other.eq_ignore_ascii_case(text)
                });
                word.or(other.map(|(_, _, word)| *word)).unwrap_or(text).to_owned()
            }
            Kind::Urls | Kind::Members | Kind::Origins | Kind::List => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                parts.collect::<Vec<_>>().join(",")
            }
            _ => match self.unit.and_then(|unit| unit.convert(text)) {
                Some(number) => number.to_string(),
                None => text.to_owned(),
            },
        }
    }

    /// Whether the option has no effect. It then accepts any value, also those of a later etcd.
    pub fn is_ignored(&self) -> bool {
        matches!(self.support, SettingSupport::Ignored(_))
    }

    /// Checks that `text` has the right type.
    pub fn check(&self, text: &str) -> Result<(), InvalidValue> {
        let is_valid = match self.kind {
            _ if self.is_ignored() => true,
            Kind::Text | Kind::Path | Kind::List | Kind::Obsolete | Kind::Members => true,
            Kind::Bool => parse_bool(text).is_some(),
            Kind::Count(min, max) => parse_u64(text).is_some_and(|n| (min..=max).contains(&n)),
            Kind::Signed => parse_i64(text).is_some(),
            Kind::Duration => parse_limit(text).is_some(),
            Kind::Choice(words) => words.contains(&text),
            Kind::Urls if text.is_empty() && self.default.is_empty() => true,
            Kind::Urls => match Url::parse_list(text) {
                Ok(_) => true,
                Err(error) => {
                    let part = text.split(',').find(|part| Url::parse(part).is_err());
                    let part = invalid_part(text, part.unwrap_or(text));
                    return Err(InvalidValue { expected: format!("{error}{part}") });
                }
            },
            Kind::Origins => text.split(',').map(str::trim).all(is_origin),
        };
        if is_valid { Ok(()) } else { Err(InvalidValue { expected: self.expected() }) }
    }

    /// Describes the valid values, for error messages.
    pub fn expected(&self) -> String {
        let values = match self.kind {
            Kind::Text | Kind::Obsolete => "any text".to_owned(),
            Kind::Path => "a path".to_owned(),
            Kind::List => "a comma-separated list".to_owned(),
            Kind::Bool => "true or false".to_owned(),
            Kind::Count(0, u64::MAX) => "a non-negative integer".to_owned(),
            Kind::Count(min, u64::MAX) => format!("an integer of at least {min}"),
            Kind::Count(min, max) => format!("an integer from {min} to {max}"),
            Kind::Signed => "an integer".to_owned(),
            Kind::Duration => "a duration with a unit, such as 100ms, 5s, 10m or 1h30m".to_owned(),
            Kind::Choice(words) => {
                let words: Vec<&str> = words.iter().copied().filter(|w| !w.is_empty()).collect();
                format!("one of {}", words.join(", "))
            }
            Kind::Urls => "comma-separated URLs, such as http://127.0.0.1:2379".to_owned(),
            Kind::Origins => {
                "*, none, or comma-separated origins, such as https://a.example".to_owned()
            }
            Kind::Members => {
                "comma-separated name=url pairs, such as n1=http://10.0.0.1:2380".to_owned()
            }
        };
        match self.unit {
            Some(unit) => format!("{values} {}", unit.description()),
            None => values,
        }
    }
}

/// Returns a message suffix that names the invalid entry of a list, unless it is the only entry.
pub(super) fn invalid_part(list: &str, part: &str) -> String {
    if list == part { String::new() } else { format!("; invalid entry: {part:?}") }
}

/// Whether `text` is empty, `*`, `none`, or `scheme://host` with an optional port. etcd requires a
/// port, but browsers omit default ports, so such an origin would never match.
fn is_origin(text: &str) -> bool {
    let host = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    matches!(text, "" | "*" | "none")
        || host.is_some_and(|h| !h.is_empty() && !h.contains(['/', ' ', '@']))
}

/// Returns the option with this name or alias.
pub fn by_name(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|s| s.name == name || s.aliases.contains(&name))
}

/// Returns the current name of an option if `name` is a former one.
pub fn current_name(name: &str) -> Option<&'static str> {
    let found = FORMER_NAMES.iter().find(|(former, _)| former.eq_ignore_ascii_case(name));
    found.map(|(_, current)| *current)
}

/// Returns the name of the most similar option, if it is close enough to suggest. `name` may be an
/// environment variable.
pub fn nearest_name(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let prefixed = name.strip_prefix("etcd-").or_else(|| name.strip_prefix("callboard-"));
    let current = SETTINGS.iter().filter(|setting| setting.kind != Kind::Obsolete);
    nearest(prefixed.unwrap_or(&name), current.flat_map(Setting::names))
}

/// Returns the most similar of `names`, if one is similar enough for a suggestion.
pub fn nearest<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    names
        .map(|candidate| (strsim::damerau_levenshtein(candidate, name), candidate))
        .filter(|(distance, candidate)| *distance <= 1 + candidate.len() / 4)
        .min()
        .map(|(_, candidate)| candidate)
}
