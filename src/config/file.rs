//! Reads configuration files: Callboard's TOML, and etcd's YAML (JSON is read as YAML).
//!
//! Both formats have the same case-insensitive keys and may use etcd's nested sections. In YAML, as
//! in etcd, an unknown key is ignored and the last duplicate key wins, each with a notice. In TOML,
//! which only Callboard reads, both are errors.

use std::path::Path;

use callboard_common::text::{self, BYTE_ORDER_MARK, DecodeError};

use super::error::{ConfigError, ValueSource, did_you_mean};
use super::raw::{RawSetting, RawSettings};
use super::settings::{Kind, SETTINGS, Setting, by_name, current_name, nearest, nearest_name};
use super::tree::{Tree, last_of_each};

/// The syntax of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Notation {
    Toml,
    Yaml,
}

/// The sections of a file, each with the prefix that turns its keys into option names.
const SECTIONS: [(&str, &str); 5] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("discovery-config", "discovery-"),
    ("socket-options", "socket-"),
    ("mailbox", "mailbox-"),
];

/// Exceptions to the rule of `SECTIONS`: section, key, name of the option.
const RENAMED: [(&str, &str, &str); 13] = [
    ("client-transport-security", "allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security", "allowed-hostname", "client-cert-allowed-hostname"),
    (
        "client-transport-security",
        "skip-client-san-verification",
        "client-skip-client-san-verification",
    ),
    ("client-transport-security", "crl-file", "client-crl-file"),
    ("peer-transport-security", "allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security", "allowed-hostname", "peer-cert-allowed-hostname"),
    ("discovery-config", "secure.cert", "discovery-cert"),
    ("discovery-config", "secure.key", "discovery-key"),
    ("discovery-config", "secure.cacert", "discovery-cacert"),
    ("discovery-config", "secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config", "secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config", "auth.username", "discovery-user"),
    ("discovery-config", "auth.password", "discovery-password"),
];

/// Returns the option for `key` in `section`. As in etcd, the keys of `discovery-config` may be
/// nested in a `client` section.
pub fn setting_of(section: &str, key: &str) -> Option<&'static Setting> {
    let key = match section {
        "discovery-config" => key.strip_prefix("client.").unwrap_or(key),
        _ => key,
    };
    let renamed = RENAMED.iter().find(|(s, k, _)| *s == section && *k == key);
    if let Some((_, _, name)) = renamed {
        return by_name(name);
    }
    let prefix = SECTIONS.iter().find(|(s, _)| *s == section)?.1;
    by_name(&format!("{prefix}{key}"))
}

/// Reads the options from the file at `path`. Also returns whether the file is TOML.
pub(super) fn read(
    path: &Path,
    notices: &mut Vec<String>,
) -> Result<(RawSettings, bool), ConfigError> {
    parse(path, &read_text(path)?, notices)
}

/// Reads and decodes the file at `path`.
pub fn read_text(path: &Path) -> Result<String, ConfigError> {
    let bytes = std::fs::read(path).map_err(|error| ConfigError::file(path, error))?;
    decode_text(&bytes).map_err(|reason| ConfigError::file(path, reason))
}

/// Decodes a configuration file, or a file that an option names, with `\n` as the line ending.
pub fn decode_text(bytes: &[u8]) -> Result<String, DecodeError> {
    // Concatenated files can have a byte order mark in the middle.
    let text = text::decode(bytes)?.replace(BYTE_ORDER_MARK, "");
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Checks the syntax, the keys and the types in `text`, which may be only a part of a configuration.
pub fn check_syntax(path: &Path, text: &str) -> Result<(), ConfigError> {
    parse(path, text, &mut Vec::new())?.0.check_syntax()
}

/// Reads the options from `text`, the contents of `path`. Also returns whether it is TOML.
pub(super) fn parse(
    path: &Path,
    text: &str,
    notices: &mut Vec<String>,
) -> Result<(RawSettings, bool), ConfigError> {
    if text.trim().is_empty() {
        notices.push(format!("{} is empty: all options have their defaults", path.display()));
    }
    let (tree, notation) = tree(path, text, notices)?;
    let mut parser = FileParser { path, notation, notices, raw: RawSettings::default() };
    match tree {
        Tree::Null => {}
        Tree::Table(keys) => {
            for (key, value) in parser.last_of_each("", keys) {
                parser.add_top_level(&key, value)?;
            }
        }
        _ => return Err(ConfigError::file(path, "expected key-value pairs")),
    }
    Ok((parser.raw, notation == Notation::Toml))
}

/// Parses `text` into a tree of values. The extension of `path` selects the format. With an unknown
/// extension the format is YAML, unless only the TOML parser yields a table.
fn tree(
    path: &Path,
    text: &str,
    notices: &mut Vec<String>,
) -> Result<(Tree, Notation), ConfigError> {
    let parse_error = |notation: &str, error: String| {
        let hint = no_break_space_hint(text);
        ConfigError::file(path, format!("invalid {notation}: {error}{hint}"))
    };
    let extension = path.extension().and_then(|e| e.to_str()).unwrap_or_default();
    let (documents, notation) = match extension.to_ascii_lowercase().as_str() {
        "toml" => (vec![toml(text).map_err(|e| parse_error("TOML", e))?], Notation::Toml),
        "json" => (yaml(text).map_err(|e| parse_error("JSON", e))?, Notation::Yaml),
        "yaml" | "yml" => (yaml(text).map_err(|e| parse_error("YAML", e))?, Notation::Yaml),
        _ => match (yaml(text), toml(text)) {
            (Ok(trees), _) if trees.first().is_none_or(|tree| matches!(tree, Tree::Table(_))) => {
                (trees, Notation::Yaml)
            }
            (_, Ok(tree)) => (vec![tree], Notation::Toml),
            (_, Err(error)) if looks_like_toml(text) => return Err(parse_error("TOML", error)),
            (Err(error), _) => return Err(parse_error("YAML", error)),
            (Ok(trees), Err(_)) => (trees, Notation::Yaml),
        },
    };
    if documents.len() > 1 {
        let (file, count) = (path.display(), documents.len());
        notices.push(format!("{file} has {count} YAML documents; only the first one is used"));
    }
    // A file that has only comments has no document.
    Ok((documents.into_iter().next().unwrap_or(Tree::Null), notation))
}

fn toml(text: &str) -> Result<Tree, String> {
    toml::from_str(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let line = text.get(..at).unwrap_or_default().split('\n').count();
        let hint = text.lines().nth(line - 1).and_then(key_of_unquoted_text).map(|key| {
            format!("; if the value of {key} is text or has a unit, put it in double quotes (\")")
        });
        format!("{} at line {line}{}", error.message(), hint.unwrap_or_default())
    })
}

/// Returns the key of a TOML line that would be valid with quotes around its value.
fn key_of_unquoted_text(line: &str) -> Option<&str> {
    let (key, value) = line.split_once('=')?;
    let is_valid = |line: &str| toml::from_str::<Tree>(line).is_ok();
    let value = value.trim();
    let is_text = !value.is_empty() && !value.starts_with(['"', '\'', '[', '{', '#']);
    (is_text && !is_valid(line) && is_valid(&format!("{key}= ''"))).then(|| key.trim())
}

/// Returns a message suffix that names the first line with a no-break space. Text copied from web
/// pages may contain them, and they look like ordinary spaces.
fn no_break_space_hint(text: &str) -> String {
    let line = text.lines().position(|line| line.contains('\u{a0}'));
    line.map_or_default(|line| format!("; line {} has a no-break space", line + 1))
}

/// Parses the documents of a YAML file.
fn yaml(text: &str) -> Result<Vec<Tree>, String> {
    let options = serde_saphyr::options! {
        // Otherwise the name `on` would become `true`. `add` accepts YAML 1.1 booleans.
        strict_booleans: true,
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::PassThrough,
        // `010` and `1_000` are numbers (8 and 1000) only for options that are numbers.
        leading_zero_numbers_as_strings: true,
        allow_numeric_underscores: false,
        with_snippet: false,
    };
    serde_saphyr::from_multiple_with_options(text, options).map_err(|error| error.to_string())
}

/// Whether the first line that is not empty or a comment is a table or a key in TOML's syntax.
fn looks_like_toml(text: &str) -> bool {
    let mut lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.next().is_some_and(|line| {
        let key = line.split_once('=').map_or("", |(key, _)| key.trim());
        line.starts_with('[') || (!key.is_empty() && !key.contains([':', ' ', '{']))
    })
}

/// Collects the options of one file.
struct FileParser<'a> {
    path: &'a Path,
    notation: Notation,
    notices: &'a mut Vec<String>,
    raw: RawSettings,
}

impl FileParser<'_> {
    /// Keeps only the last of each duplicate key in a section, with a notice for the others.
    /// `prefix` is the path of the section, for the notices.
    fn last_of_each(&mut self, prefix: &str, keys: Vec<(String, Tree)>) -> Vec<(String, Tree)> {
        let (last, overridden) = last_of_each(keys);
        for key in overridden {
            let file = self.path.display();
            self.notices.push(format!(
                "key {prefix}{key} in {file}: given more than once; the last one is used"
            ));
        }
        last
    }

    fn add_top_level(&mut self, key: &str, value: Tree) -> Result<(), ConfigError> {
        let name = key.to_ascii_lowercase();
        if SECTIONS.iter().any(|(section, _)| *section == name) {
            return match value {
                Tree::Null => Ok(()),
                Tree::Table(keys) => self.add_section(&name, "", keys),
                _ => Err(self.syntax_error(key, &value, "a section of key-value pairs")),
            };
        }
        if let Some(current) = current_name(&name) {
            let setting = ValueSource::Key(key.to_owned(), self.path.to_owned());
            return Err(ConfigError::Renamed { setting, current: current.to_owned() });
        }
        match by_name(&name) {
            Some(setting) => self.add(setting, key, value),
            None => self.unknown_key(key, nearest_at_top_level(key, &value)),
        }
    }

    /// Adds the options of a section. `prefix` is the path of the nested section that contains
    /// `keys`, such as `secure.`, or empty.
    fn add_section(
        &mut self,
        section: &str,
        prefix: &str,
        keys: Vec<(String, Tree)>,
    ) -> Result<(), ConfigError> {
        const DEPTH_MAX: usize = 2; // discovery-config.client.secure.cert
        for (key, value) in self.last_of_each(&format!("{section}.{prefix}"), keys) {
            let inner_key = format!("{prefix}{key}");
            let full_key = format!("{section}.{inner_key}");
            match (setting_of(section, &inner_key.to_ascii_lowercase()), value) {
                (Some(setting), value) => self.add(setting, &full_key, value)?,
                (None, Tree::Null) if is_inner_section(section, &inner_key) => {}
                (None, Tree::Table(keys)) if prefix.matches('.').count() < DEPTH_MAX => {
                    self.add_section(section, &format!("{inner_key}."), keys)?;
                }
                (None, _) => {
                    let suggestion = nearest_in(section, &inner_key);
                    self.unknown_key(&full_key, suggestion)?;
                }
            }
        }
        Ok(())
    }

    /// Adds the value of one option, converted to the text that the option's parser expects.
    fn add(&mut self, setting: &Setting, key: &str, value: Tree) -> Result<(), ConfigError> {
        let mut list_items = None;
        let text = match (value, setting.kind) {
            (Tree::Null, _) => return Ok(()),
            (Tree::List(items), _) if setting.is_ignored() => {
                let words = items.into_iter().filter_map(|item| match item {
                    Tree::Text(word) => Some(word),
                    _ => None,
                });
                words.collect::<Vec<_>>().join(",")
            }
            (Tree::Number(_) | Tree::Table(_), _) if setting.is_ignored() => String::new(),
            // As in Go, a duration that is a number is in nanoseconds.
            (Tree::Number(number), Kind::Duration) => {
                let nanos = whole(&number);
                if (1..1_000_000).contains(&nanos.parse().unwrap_or(0)) {
                    let file = self.path.display();
                    self.notices.push(format!(
                        "key {key} in {file}: {nanos} is in nanoseconds; write \"{nanos}s\" for seconds"
                    ));
                }
                format!("{nanos}ns")
            }
            (Tree::Number(number), Kind::Count(..) | Kind::Signed) => whole(&number),
            (Tree::Number(number), _) if number.is_f64() => {
                let expected =
                    "a quoted string; an unquoted value is parsed as a number, which can alter it";
                return Err(self.syntax_error(key, &Tree::Number(number), expected));
            }
            (Tree::Number(number), _) => number.to_string(),
            (Tree::Bool(truth), _) => truth.to_string(),
            (Tree::Text(text), Kind::Bool) => match text.as_str() {
                "y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => "true".to_owned(),
                "n" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => "false".to_owned(),
                _ => text,
            },
            (Tree::Text(text), _) => text,
            (Tree::List(items), Kind::List | Kind::Origins | Kind::Urls | Kind::Members) => {
                let word = |item: &Tree| match item {
                    Tree::Text(word) => Some(word.clone()),
                    _ => None,
                };
                match items.iter().map(word).collect::<Option<Vec<_>>>() {
                    // Paths and common names can contain commas. In other items, a comma can only be a
                    // separator.
                    Some(words)
                        if setting.name == "log-outputs" || setting.name.ends_with("-cn") =>
                    {
                        let text = words.join(",");
                        list_items = Some(words);
                        text
                    }
                    Some(words) => words.join(","),
                    None => {
                        return Err(self.syntax_error(
                            key,
                            &Tree::List(items),
                            &setting.expected(),
                        ));
                    }
                }
            }
            (value, _) => return Err(self.syntax_error(key, &value, &setting.expected())),
        };
        // As for environment variables, and as in etcd, empty means not set.
        if text.is_empty() {
            return Ok(());
        }
        let source = ValueSource::Key(key.to_owned(), self.path.to_owned());
        self.raw.add(setting, RawSetting { list_items, ..RawSetting::new(text, source) })
    }

    fn syntax_error(&self, key: &str, value: &Tree, expected: &str) -> ConfigError {
        ConfigError::Syntax {
            setting: ValueSource::Key(key.to_owned(), self.path.to_owned()),
            value: value.json().to_string(),
            expected: expected.to_owned(),
        }
    }

    fn unknown_key(&mut self, key: &str, suggestion: Option<String>) -> Result<(), ConfigError> {
        if self.notation == Notation::Toml {
            let (path, key) = (self.path.to_owned(), key.to_owned());
            return Err(ConfigError::UnknownKey { path, key, suggestion });
        }
        let (file, suggested) = (self.path.display(), did_you_mean(suggestion.as_deref()));
        self.notices.push(format!("ignoring unknown key {key} in {file}{suggested}"));
        Ok(())
    }
}

/// Formats an integral number, such as `2e9` or `100.0`, as an integer. Other numbers are left
/// unchanged and rejected later.
fn whole(number: &serde_json::Number) -> String {
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0; // 2^53
    match number.as_f64() {
        Some(value) if number.is_f64() && value.fract() == 0.0 && value.abs() <= EXACT_MAX => {
            (value as i64).to_string()
        }
        _ => number.to_string(),
    }
}

/// Whether `key` is an inner section of `section`, such as `secure` in `discovery-config`.
fn is_inner_section(section: &str, key: &str) -> bool {
    let key = key.strip_prefix("client.").unwrap_or(key);
    RENAMED
        .iter()
        .filter(|(of, _, _)| *of == section)
        .filter_map(|(_, inner_key, _)| inner_key.split_once('.'))
        .any(|(inner_section, _)| inner_section == key || key == "client")
}

/// Returns a suggestion for an unknown top-level key: a section, an option of a section, or a
/// similar option.
fn nearest_at_top_level(key: &str, value: &Tree) -> Option<String> {
    let (name, mut sections) =
        (key.to_ascii_lowercase().replace('_', "-"), SECTIONS.iter().map(|(section, _)| *section));
    if matches!(value, Tree::Table(_)) {
        return nearest(&name, sections).map(|section| format!("the section {section}"));
    }
    match sections.find(|section| setting_of(section, &name).is_some()) {
        Some(section) if by_name(&name).is_none() => {
            Some(format!("{name} in the section {section}"))
        }
        _ => nearest_name(key).map(str::to_owned).or_else(|| nearest_in("mailbox", key)),
    }
}

/// Returns the key most similar to `key`, with its section, for a suggestion to the user.
fn nearest_in(section: &str, key: &str) -> Option<String> {
    let key = key.to_ascii_lowercase().replace('_', "-");
    let prefix = SECTIONS.iter().find(|(s, _)| *s == section)?.1;
    // The full name of the option, although the section already implies its prefix.
    if let Some(inner) =
        key.strip_prefix(prefix).filter(|inner| setting_of(section, inner).is_some())
    {
        return Some(format!("{section}.{inner}"));
    }
    // A top-level key that was put into the section, as by appending it to a TOML file.
    if let Some(setting) = by_name(&key).filter(|_| setting_of(section, &key).is_none()) {
        return Some(format!("{} outside of {section}", setting.name));
    }
    let renamed = RENAMED.iter().filter(|(of, _, _)| *of == section).map(|(_, inner, _)| *inner);
    let regular = SETTINGS.iter().filter_map(|setting| setting.name.strip_prefix(prefix));
    nearest(&key, renamed.chain(regular)).map(|inner| format!("{section}.{inner}"))
}
