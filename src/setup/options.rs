//! Reads and edits the options in a TOML table, and keeps its comments and its layout.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use callboard_client::error::CommandError;
use toml::Value;
use toml_edit::{Document, DocumentMut, Item, TableLike};

use crate::config::{
    file::{check_syntax, setting_of},
    settings::{Kind, by_name, current_name},
};

/// Options by their current names, without sections: `mailbox-store` for `store` in `[mailbox]`.
pub(super) type Options = BTreeMap<String, Value>;

/// A configuration file whose options can be rewritten without losing its comments.
#[derive(Clone, Default)]
pub(super) struct OptionsFile {
    document: DocumentMut,
    pub options: Options,
}

impl OptionsFile {
    /// Parses `text`. Errors name `path`.
    pub fn parse(path: &Path, text: &str) -> Result<OptionsFile, CommandError> {
        check_syntax(path, text).map_err(|error| CommandError::input(error.to_string()))?;
        let invalid = |error: String| CommandError::input(format!("{}: {error}", path.display()));
        let table = text.parse::<toml::Table>().map_err(|it| invalid(it.to_string()))?;
        let document = text.parse::<DocumentMut>().map_err(|it| invalid(it.to_string()))?;
        Ok(OptionsFile { document, options: flatten(&table) })
    }

    /// Returns the file's text with exactly these options.
    pub fn text_with(&self, options: &Options) -> String {
        let mut document = self.document.clone();
        for name in differences(&self.options, options) {
            set(document.as_table_mut(), name, options.get(name));
        }
        document.to_string()
    }
}

/// Returns a stored TOML text in which each option has its current name. Nothing else changes.
pub(super) fn with_current_names(text: &str) -> String {
    let Ok(document) = Document::parse(text) else { return text.to_owned() };
    let (mut renamed, mut tables) = (Vec::new(), vec![document.as_table() as &dyn TableLike]);
    while let Some(table) = tables.pop() {
        for (key, item) in table.iter() {
            if let Some(inner) = item.as_table_like() {
                tables.push(inner);
            } else if let Some(name) = current_name(key) {
                renamed.extend(table.key(key).and_then(|key| Some((key.span()?, name))));
            }
        }
    }
    renamed.sort_by_key(|(span, _)| span.start);
    let mut text = text.to_owned();
    for (span, name) in renamed.into_iter().rev() {
        text.replace_range(span, name);
    }
    text
}

/// Returns the option that a key sets. `path` has its sections and the key, separated by periods.
fn name_of(path: &str) -> Option<&'static str> {
    let path = path.to_ascii_lowercase();
    let setting = match path.split_once('.') {
        Some((section, key)) => setting_of(section, key),
        None => by_name(&path),
    };
    setting.map(|setting| setting.name)
}

/// Returns the options in a table whose keys have been checked.
pub(super) fn flatten(table: &toml::Table) -> Options {
    let (mut options, mut tables) = (Options::new(), vec![(String::new(), table)]);
    while let Some((prefix, table)) = tables.pop() {
        for (key, value) in table {
            match (value, name_of(&format!("{prefix}{key}"))) {
                (Value::Table(inner), _) => tables.push((format!("{prefix}{key}."), inner)),
                (_, name) => options.extend(name.map(|name| (name.to_owned(), value.clone()))),
            }
        }
    }
    options
}

/// Sets or removes an option, under whichever spelling the table has it.
pub(super) fn set(table: &mut dyn TableLike, name: &str, value: Option<&Value>) {
    let value = value.map(|it| it.to_string().parse().expect("a value is displayed as TOML"));
    if !replace(table, "", name, value.as_ref())
        && let Some(value) = value
    {
        match name.strip_prefix("mailbox-") {
            Some(key) => subtable(table, "mailbox").insert(key, Item::Value(value)),
            None => table.insert(name, Item::Value(value)),
        };
    }
}

/// Returns whether the table has the option.
fn replace(
    table: &mut dyn TableLike,
    prefix: &str,
    name: &str,
    new: Option<&toml_edit::Value>,
) -> bool {
    let keys: Vec<String> = table.iter().map(|(key, _)| key.to_owned()).collect();
    keys.iter().any(|key| {
        if let Some(inner) = table.get_mut(key).and_then(Item::as_table_like_mut) {
            return replace(inner, &format!("{prefix}{key}."), name, new);
        }
        if name_of(&format!("{prefix}{key}")) != Some(name) {
            return false;
        }
        match new {
            Some(new) => set_value(table, key, new.clone()),
            None => _ = table.remove(key),
        }
        true
    })
}

/// Sets a key, and keeps the comments around it.
pub(super) fn set_value(table: &mut dyn TableLike, key: &str, mut new: toml_edit::Value) {
    if let Some(old) = table.get_mut(key).and_then(Item::as_value_mut) {
        *new.decor_mut() = old.decor().clone();
        *old = new;
    } else {
        table.insert(key, Item::Value(new));
    }
}

/// Returns the table at `key`, which is created if it is missing. The key must have no other value.
pub(super) fn subtable<'a>(table: &'a mut dyn TableLike, key: &str) -> &'a mut dyn TableLike {
    if !table.contains_key(key) {
        let mut inner = toml_edit::Table::new();
        inner.set_implicit(true);
        table.insert(key, Item::Table(inner));
    }
    table.get_mut(key).and_then(Item::as_table_like_mut).expect("the types have been checked")
}

/// Returns the names of the options that differ.
pub(super) fn differences<'a>(one: &'a Options, other: &'a Options) -> BTreeSet<&'a str> {
    let names = one.keys().chain(other.keys());
    names.filter(|name| one.get(*name) != other.get(*name)).map(String::as_str).collect()
}

/// Gives an option the value that it has in `from`, or removes it.
pub(super) fn copy(name: &str, from: &Options, to: &mut Options) {
    match from.get(name) {
        Some(value) => to.insert(name.to_owned(), value.clone()),
        None => to.remove(name),
    };
}

/// An option that has been edited in a file that `setup` has written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Edit<'a> {
    pub name: &'a str,
    /// Whether `setup` has another new value for it.
    pub is_conflict: bool,
}

/// Returns the edits that lead from `written` to `current`, except those that `new` has too.
pub(super) fn edits<'a>(
    written: &'a Options,
    current: &'a Options,
    new: &Options,
) -> Vec<Edit<'a>> {
    let names = differences(written, current).into_iter();
    let names = names.filter(|name| current.get(*name) != new.get(*name));
    names.map(|name| Edit { name, is_conflict: written.get(name) != new.get(name) }).collect()
}

pub(super) fn is_for_bootstrap(name: &str) -> bool {
    by_name(name).is_some_and(|setting| setting.is_for_bootstrap)
}

pub(super) fn needs_restart(name: &str) -> bool {
    by_name(name).is_some_and(|setting| !setting.is_reloadable && !setting.is_for_bootstrap)
}

/// Returns the options that are set to a path, with their values.
pub(super) fn paths(options: &Options) -> impl Iterator<Item = (&str, &str)> {
    let paths =
        options.iter().filter(|(name, _)| by_name(name).is_some_and(|it| it.kind == Kind::Path));
    paths.filter_map(|(name, value)| {
        Some((name.as_str(), value.as_str().filter(|it| !it.is_empty())?))
    })
}

/// Returns the options that name a file to read by a relative path, with their values.
pub(super) fn relative_files(options: &Options) -> impl Iterator<Item = (&str, &str)> {
    let is_output = |name: &str| ["data-dir", "wal-dir", "audit-log"].contains(&name);
    paths(options).filter(move |(name, path)| !is_output(name) && Path::new(path).is_relative())
}

/// Formats an option's value for a report.
pub(super) fn shown(options: &Options, name: &str) -> String {
    match options.get(name) {
        None => "not set".to_owned(),
        Some(_) if name.ends_with("-password") || name.ends_with("-token") => "(secret)".to_owned(),
        Some(value) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> OptionsFile {
        OptionsFile::parse(Path::new("a.toml"), text).unwrap()
    }

    #[test]
    fn options_are_changed_in_place_under_any_spelling() {
        for (text, options, expected) in [
            ("# a\nNAME = 'a' # b\n", "name = 'b'", "# a\nNAME = \"b\" # b\n"),
            ("mailbox-store = 1\n", "mailbox.store = 2", "mailbox-store = 2\n"),
            ("mailbox = { store = 1 }\n", "mailbox-store = 2", "mailbox = { store = 2 }\n"),
            ("experimental-max-learners = 2\n", "", ""),
            ("", "mailbox-store = 2", "[mailbox]\nstore = 2\n"),
            (
                "[mailbox]\nstore = 1\n",
                "ui = true\nmailbox.store = 1",
                "ui = true\n[mailbox]\nstore = 1\n",
            ),
        ] {
            assert_eq!(parse(text).text_with(&parse(options).options), expected);
        }
    }

    #[test]
    fn only_the_keys_of_former_options_are_renamed() {
        for text in [
            "# backup-copy-interval\r\nKEY = '2h' # why\r\nname = 'backup-copy-interval'\r\n",
            "[members.a.options]\nKEY = '1h'\n[options]\nKEY = '2h'\n",
            "members.a = { host = 'a', options = { KEY = '2h' } }\noptions.KEY = '1h'",
            "backup-copy-interval = ",
        ] {
            for former in ["backup-copy-interval", "'Backup-Copy-Interval'"] {
                let converted = with_current_names(&text.replace("KEY", former));
                assert_eq!(converted, text.replace("KEY", "backup-full-interval"));
            }
        }
    }

    #[test]
    fn an_edit_conflicts_only_with_another_new_value() {
        let (a, b, c) = ("name = 'a'", "name = 'b'", "name = 'c'");
        for (texts, expected) in [
            ([a, a, b], None),
            ([a, b, b], None),
            ([a, b, a], Some(false)),
            ([a, "", a], Some(false)),
            ([a, b, c], Some(true)),
            (["", b, c], Some(true)),
            ([a, b, ""], Some(true)),
        ] {
            let [written, current, new] = texts.map(|text| parse(text).options);
            let found = edits(&written, &current, &new);
            assert_eq!(found.first().map(|edit| edit.is_conflict), expected, "{texts:?}");
        }
    }
}
