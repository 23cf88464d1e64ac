//! Unparsed option values with their sources, and typed accessors for them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use super::error::{ConfigError, ValueSource};
use super::settings::value::{self, Value};
use super::settings::{InvalidValue, Kind, Setting, by_name};
use callboard_common::go_values::unquoted;

/// The unparsed text of one option and where it was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RawSetting {
    pub(super) text: String,
    pub(super) source: ValueSource,
    /// The original text, if quotes around it were removed.
    pub(super) quoted: Option<String>,
    /// The items, if the option is a list in a file. Unlike `text`, they are not split at commas.
    pub(super) list_items: Option<Vec<String>>,
}

impl RawSetting {
    pub(super) fn new(text: String, source: ValueSource) -> RawSetting {
        RawSetting { text, source, quoted: None, list_items: None }
    }

    /// Returns the value without the whitespace and quotes around it.
    pub(super) fn normalized(mut self, setting: &Setting) -> RawSetting {
        let text = match setting.kind {
            Kind::Path => path_text(&self.text).to_owned(),
            _ => setting.normalize(&self.text),
        };
        if unquoted(&self.text) != self.text.trim() && text != self.text {
            self.quoted = Some(self.text.clone());
        }
        RawSetting { text, ..self }
    }
}

/// Strips whitespace and quotes around a path, unless a file or directory has exactly this name, so
/// that a member that was previously started with such a path still finds its data.
pub(super) fn path_text(text: &str) -> &str {
    if Path::new(text).exists() { text } else { unquoted(text) }
}

/// Unparsed options from one or more sources, keyed by each option's current name.
#[derive(Clone, Debug, Default)]
pub(super) struct RawSettings(BTreeMap<&'static str, RawSetting>);

impl RawSettings {
    /// Adds the value of an option. Fails if it is already set under an alias.
    pub(super) fn add(&mut self, setting: &Setting, value: RawSetting) -> Result<(), ConfigError> {
        let value = value.normalized(setting);
        if value.text.is_empty() && setting.is_empty_unset {
            return Ok(());
        }
        if let Some(first) = self.0.get(setting.name).filter(|_| !setting.is_ignored()) {
            return Err(ConfigError::Twice { first: first.source.clone(), second: value.source });
        }
        self.0.insert(setting.name, value);
        Ok(())
    }

    /// Returns the value of the option with this current name, `None` if it was not set.
    pub(super) fn get(&self, name: &str) -> Option<&RawSetting> {
        self.0.get(name)
    }

    /// Iterates over the values that were set, with the current names of their options.
    pub(super) fn by_name(&self) -> impl Iterator<Item = (&'static str, &RawSetting)> {
        self.0.iter().map(|(name, value)| (*name, value))
    }

    /// Overrides `proxy` with `mode`, as `callboard proxy` requires.
    pub(super) fn insert_proxy(&mut self, mode: &str) {
        let value = RawSetting::new(mode.to_owned(), ValueSource::Command("proxy"));
        self.0.insert("proxy", value);
    }

    /// Adds the options of `other` that are not set here.
    pub(super) fn fill_from(&mut self, other: RawSettings) {
        for (name, value) in other.0 {
            self.0.entry(name).or_insert(value);
        }
    }

    /// Makes the relative paths from a configuration file start at the directory of that file.
    pub(super) fn resolve_paths(&mut self) {
        for (name, value) in &mut self.0 {
            if by_name(name).is_some_and(|setting| setting.kind == Kind::Path)
                && !value.text.is_empty()
                && let ValueSource::Key(_, file) = &value.source
            {
                let path = file.parent().unwrap_or(Path::new("")).join(&value.text);
                value.text = path.to_string_lossy().into_owned();
            }
        }
    }

    /// Fails if a value has the wrong type for its option.
    pub(super) fn check_syntax(&self) -> Result<(), ConfigError> {
        for (name, value) in &self.0 {
            let Some(setting) = by_name(name) else { continue };
            setting.check(&value.text).map_err(|InvalidValue { expected }| {
                ConfigError::Syntax {
                    setting: value.source.clone(),
                    value: value.text.clone(),
                    expected,
                }
            })?;
        }
        Ok(())
    }

    /// Returns the value of `name` or its default, with its source.
    pub(super) fn effective(&self, name: &'static str) -> RawSetting {
        self.get(name).cloned().unwrap_or_else(|| {
            let default = by_name(name).map_or_default(|s| s.default.to_owned());
            RawSetting::new(default, ValueSource::Default(name))
        })
    }

    /// Returns the typed value of `name`, or its default. [`Self::check_syntax`] must have passed.
    pub(super) fn value<T: Value>(&self, name: &'static str) -> T {
        value::parse(name, &self.text(name))
    }

    pub(super) fn text(&self, name: &'static str) -> String {
        self.effective(name).text
    }

    /// Returns the items of a list. Unlike with [`Self::value`], those from a file may have commas.
    pub(super) fn words(&self, name: &'static str) -> Vec<String> {
        let RawSetting { text, list_items, .. } = self.effective(name);
        let items = list_items.unwrap_or_else(|| text.split(',').map(str::to_owned).collect());
        items.iter().map(|w| w.trim()).filter(|w| !w.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the error for a value of `name` that breaks a rule.
    pub(super) fn invalid(&self, name: &'static str, reason: impl Display) -> ConfigError {
        let RawSetting { text, source, .. } = self.effective(name);
        ConfigError::Rule { setting: source, value: text, reason: reason.to_string() }
    }

    /// Like [`Self::invalid`], with a description of the valid values as the reason.
    pub(super) fn expected(&self, name: &'static str, expected: impl Display) -> ConfigError {
        self.invalid(name, format_args!("expected {expected}"))
    }
}
