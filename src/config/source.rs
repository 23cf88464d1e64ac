//! Combines the flags, the variables and the configuration file, and records which of them count.
//!
//! As in etcd, a file replaces the flags and variables. With `merge-with-flags`, it replaces only
//! those that set the same options.

use std::path::{Path, PathBuf};

use callboard_common::{
    go_values::{parse_bool, parse_limit},
    platform::is_in_unit,
};

use super::{
    env::Variables,
    error::{ConfigError, ValueSource},
    file,
    flags::Flags,
    raw::{RawSetting, RawSettings},
    settings::{Kind, Setting},
};

const MERGE: &str = "merge-with-flags";
const RELATIVE_PATHS: &str = "config-relative-paths";

/// The sources of the options, each as its kind and its name: the `file` and its path, and each
/// `flag` and `variable` that counts. A member without any has the single source `default`.
/// `doctor` needs them to suggest changes that take effect.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources(pub Vec<(&'static str, String)>);

impl ConfigSources {
    /// Adds the source `unit`, which is `callboard` or `etcd` if systemd runs this process as that
    /// service, and otherwise `none`. `doctor` then advises only commands that reach the member.
    #[must_use]
    pub fn with_unit(mut self) -> ConfigSources {
        let unit = ["callboard", "etcd"].into_iter().find(|unit| is_in_unit(None, unit));
        self.0.push(("unit", unit.unwrap_or("none").to_owned()));
        self
    }
}

/// A directory that the configuration would select for the data or the WAL, if its sources were
/// combined in another way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredDirectory {
    pub path: PathBuf,
    /// Why it is not selected, and how to select it or to give it up.
    pub advice: String,
}

/// The command line and the environment of the process.
#[derive(Clone, Debug, Default)]
pub(super) struct Inputs {
    pub(super) flags: Flags,
    pub(super) variables: Variables,
}

/// The values in effect.
pub(super) struct Combined {
    pub(super) values: RawSettings,
    /// Whether `listen-client-urls` requires `advertise-client-urls`.
    pub(super) is_advertise_required: bool,
    /// The flags and variables whose values the file replaces.
    pub(super) overridden: Vec<String>,
}

impl Inputs {
    /// Returns the path of the configuration file, if there is one.
    pub(super) fn config_file(&self) -> Option<PathBuf> {
        let flag = self.flags.config_file.as_ref().map(PathBuf::from);
        flag.or_else(|| self.variables.config_file().map(|(_, path)| path))
    }

    /// Combines the `text` of the configuration file, if there is one, with the flags and variables.
    pub(super) fn combine(
        &self,
        text: &str,
        notices: &mut Vec<String>,
    ) -> Result<Combined, ConfigError> {
        let mut combined = match self.config_file() {
            None => {
                let values = self.settings(notices)?;
                if let Some(RawSetting { source, .. }) = values.get(RELATIVE_PATHS) {
                    notices.push(format!("option {source} has no effect: config-file is not set"));
                }
                Combined { values, is_advertise_required: true, overridden: Vec::new() }
            }
            Some(path) => self.combine_with(&path, text, notices)?,
        };
        if let Some(mode) = self.flags.proxy {
            combined.values.insert_proxy(mode);
        }
        Ok(combined)
    }

    fn combine_with(
        &self,
        path: &Path,
        text: &str,
        notices: &mut Vec<String>,
    ) -> Result<Combined, ConfigError> {
        let (mut values, is_toml) = file::parse(path, text, notices)?;
        if let Some((variable, _)) = self.ignored_file() {
            notices.push(format!("--config-file overrides {variable}, so that file is ignored"));
        }
        let is_merged = self.is_merged(&values);
        if is_merged {
            values.fill_from(self.settings(notices)?);
        }
        if parse_bool(&values.text(RELATIVE_PATHS)) == Some(true) {
            values.resolve_paths();
        }
        let overridden = self.ignored(&values).filter(|(setting, _)| {
            // Variables that override each other have their own notice.
            !is_merged || matches!(values.effective(setting.name).source, ValueSource::Key(..))
        });
        let names: Vec<String> = overridden.map(|(_, value)| value.source.to_string()).collect();
        if !names.is_empty() {
            let (path, names) = (path.display(), names.join(", "));
            notices.push(if is_merged {
                format!("configuration file {path} overrides these with other values: {names}")
            } else {
                format!(
                    "configuration file {path} does not set {MERGE}, so these are ignored and \
                     other values are in effect: {names}"
                )
            });
        }
        Ok(Combined { values, is_advertise_required: is_toml, overridden: names })
    }

    /// Returns the options that the flags and variables set together.
    fn settings(&self, notices: &mut Vec<String>) -> Result<RawSettings, ConfigError> {
        let mut values = self.flags.raw.clone();
        values.fill_from(self.variables.settings(&self.flags, notices)?);
        Ok(values)
    }

    /// Returns the value of each flag and variable, whether or not it is valid or in effect.
    fn given(&self) -> impl Iterator<Item = (&'static Setting, RawSetting)> {
        self.flags.values().chain(self.variables.values())
    }

    /// Returns the flags and variables whose values differ from those in effect.
    fn ignored(
        &self,
        values: &RawSettings,
    ) -> impl Iterator<Item = (&'static Setting, RawSetting)> {
        self.given().filter(|(setting, given)| {
            let RawSetting { text, source, .. } = values.effective(setting.name);
            source != given.source && !is_same_value(setting, &given.text, &text)
        })
    }

    /// Returns the variable that names a configuration file, and that file, if a flag overrides it.
    fn ignored_file(&self) -> Option<(String, PathBuf)> {
        let (variable, path) = self.variables.config_file()?;
        (Some(&path) != self.config_file().as_ref()).then_some((variable, path))
    }

    /// Returns the directories in which the member would look for its data if no flag or variable
    /// were ignored, or if all were.
    pub(super) fn ignored_directories(&self, values: &RawSettings) -> Vec<IgnoredDirectory> {
        let has_data_dir = self.given().any(|(setting, _)| setting.name == "data-dir");
        let of_option = |(setting, RawSetting { text, source, .. }): (&Setting, RawSetting)| {
            let path = match setting.name {
                "data-dir" | "wal-dir" if !text.is_empty() => text,
                "name" if !has_data_dir => format!("{text}.etcd"),
                _ => return None,
            };
            let advice = format!(
                "{source} is ignored; to use that store, set {MERGE} in the configuration file and \
                 remove any other value for this option; to start an empty store, remove {source}"
            );
            Some(IgnoredDirectory { path: path.into(), advice })
        };
        let of_file = |file: &Path, cause: &str| {
            let values = file::read(file, &mut Vec::new()).ok()?.0;
            let path = match values.effective("data-dir").text {
                path if path.is_empty() => format!("{}.etcd", values.effective("name").text),
                path => path,
            };
            let advice = format!(
                "{cause}; to use that store, set data-dir to it; to start an empty store, move it away"
            );
            Some(IgnoredDirectory { path: path.into(), advice })
        };
        let unmerged = self
            .config_file()
            .filter(|_| self.is_merged(values))
            .and_then(|file| of_file(&file, &format!("it is the data directory without {MERGE}")));
        let overridden = self.ignored_file().and_then(|(variable, file)| {
            of_file(&file, &format!("--config-file overrides {variable}, which selects it"))
        });
        self.ignored(values).filter_map(of_option).chain(unmerged).chain(overridden).collect()
    }

    /// Returns whether the file with these `values` is merged with the flags and variables.
    fn is_merged(&self, values: &RawSettings) -> bool {
        let outside = self.given().find(|(setting, _)| setting.name == MERGE).map(|it| it.1);
        let merge = values.get(MERGE).or(outside.as_ref());
        merge.is_some_and(|value| parse_bool(&value.text) == Some(true))
    }

    /// Lists the sources of `values`.
    pub(super) fn sources(&self, values: &RawSettings) -> ConfigSources {
        let file = self
            .config_file()
            .map(|path| ("file", std::path::absolute(&path).unwrap_or(path).display().to_string()));
        let others = values.by_name().filter_map(|(name, value)| match &value.source {
            ValueSource::Flag(_) => Some(("flag", name.to_owned())),
            ValueSource::Variable(variable) => Some(("variable", variable.clone())),
            _ => None,
        });
        let mut sources: Vec<_> = file.into_iter().chain(others).collect();
        if sources.is_empty() {
            sources.push(("default", String::new()));
        }
        ConfigSources(sources)
    }
}

/// Whether two texts are spellings of the same value of an option.
fn is_same_value(setting: &Setting, one: &str, other: &str) -> bool {
    one == other
        || match setting.kind {
            Kind::Bool => parse_bool(one) == parse_bool(other),
            Kind::Duration => parse_limit(one) == parse_limit(other),
            Kind::Path => Path::new(one) == Path::new(other),
            _ => false,
        }
}
