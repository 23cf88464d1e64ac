//! Reads settings from environment variables: `CALLBOARD_SOME_NAME` and `ETCD_SOME_NAME` set `some-name`.
//!
//! `CALLBOARD_` takes precedence over `ETCD_`. An empty variable counts as not set. The caller passes the
//! environment in; nothing here reads that of the process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use super::error::{ConfigError, ValueSource, did_you_mean};
use super::flags::Flags;
use super::raw::{RawSetting, RawSettings, path_text};
use super::settings::{SETTINGS, Setting, by_name, current_name, nearest_name};
use callboard_common::{client_options::CLIENT_OPTIONS, go_values::unquoted};

/// The prefixes of variables, in order of precedence.
const PREFIXES: [&str; 2] = ["CALLBOARD_", "ETCD_"];

/// Variables with such a prefix that name no setting: the path of the configuration file, and one that etcd's
/// own scripts and images set.
const NOT_SETTINGS: [&str; 2] = ["UNSUPPORTED_ARCH", "CONFIG_FILE"];

/// The non-empty variables of an environment that begin with `CALLBOARD_` or `ETCD_`.
#[derive(Clone, Debug, Default)]
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Selects the variables from an environment. Fails if the value of one is not UTF-8.
    pub fn new(
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Variables, ConfigError> {
        let mut variables = BTreeMap::new();
        for (name, value) in environment {
            let Some(name) = name.to_str().filter(|n| PREFIXES.iter().any(|p| n.starts_with(p)))
            else {
                continue;
            };
            let value = value.into_string().map_err(|value| ConfigError::NotUtf8 {
                what: format!("variable {name}"),
                shown: value.to_string_lossy().into_owned(),
            })?;
            if !unquoted(&value).is_empty() {
                variables.insert(name.to_owned(), value);
            }
        }
        Ok(Variables(variables))
    }

    /// Returns the variable that names a configuration file, and that file.
    pub(super) fn config_file(&self) -> Option<(String, PathBuf)> {
        PREFIXES.iter().find_map(|prefix| {
            let variable = format!("{prefix}CONFIG_FILE");
            let path = path_text(self.0.get(&variable)?).into();
            Some((variable, path))
        })
    }

    /// Returns the value of each variable that names an option.
    pub(super) fn values(&self) -> impl Iterator<Item = (&'static Setting, RawSetting)> {
        self.0.iter().filter_map(|(name, text)| {
            let suffix = PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix))?;
            let setting = by_name(&suffix.to_ascii_lowercase().replace('_', "-"))?;
            let value = RawSetting::new(text.clone(), ValueSource::Variable(name.clone()));
            Some((setting, value.normalized(setting)))
        })
    }

    /// Reads the settings from the variables. Fails if a flag sets one of them as well: as in etcd, neither
    /// takes precedence.
    pub(super) fn settings(
        &self,
        flags: &Flags,
        notices: &mut Vec<String>,
    ) -> Result<RawSettings, ConfigError> {
        let mut raw = RawSettings::default();
        for prefix in PREFIXES {
            let mut from_prefix = RawSettings::default();
            for setting in SETTINGS {
                for name in setting.names() {
                    let variable = format!("{prefix}{}", variable_suffix(name));
                    let Some(text) = self.0.get(&variable) else { continue };
                    if flags.raw.get(setting.name).is_some() {
                        let flag = setting.name.to_owned();
                        return Err(ConfigError::Conflict { variable, flag });
                    }
                    let source = ValueSource::Variable(variable);
                    from_prefix.add(setting, RawSetting::new(text.clone(), source))?;
                }
            }
            for (name, RawSetting { source, .. }) in from_prefix.by_name() {
                if let Some(winner) = raw.get(name) {
                    let winner = &winner.source;
                    notices.push(format!("option {source} has no effect: {winner} is set"));
                }
            }
            raw.fill_from(from_prefix);
        }
        for name in self.0.keys() {
            let suffix = PREFIXES.iter().find_map(|p| name.strip_prefix(p)).unwrap_or(name);
            let flag = suffix.to_ascii_lowercase().replace('_', "-");
            let prefix = name.strip_suffix(suffix).unwrap_or_default();
            let variable_of = |flag| format!("{prefix}{}", variable_suffix(flag));
            if let Some(current) = current_name(&flag) {
                let setting = ValueSource::Variable(name.clone());
                return Err(ConfigError::Renamed { setting, current: variable_of(current) });
            }
            let is_client_option =
                || name.starts_with("CALLBOARD_") && CLIENT_OPTIONS.contains(&flag.as_str());
            if by_name(&flag).is_none() && !NOT_SETTINGS.contains(&suffix) && !is_client_option() {
                let nearest = nearest_name(&flag).map(variable_of);
                let suggested = did_you_mean(nearest.as_deref());
                notices.push(format!("unrecognized environment variable {name}{suggested}"));
            }
        }
        Ok(raw)
    }
}

fn variable_suffix(flag: &str) -> String {
    flag.to_ascii_uppercase().replace('-', "_")
}
