//! Rereads the configuration file of a running member and finds the options that have changed.

use std::{
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use super::{
    Config, ConfigError, build,
    raw::RawSettings,
    settings::SETTINGS,
    source::{Combined, Inputs},
};

/// The configuration file of a running member.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    /// The flags and variables, one of which names the file.
    inputs: Inputs,
    /// The values at startup, which options that require a restart still have.
    at_startup: RawSettings,
    /// The values at the last successful reload.
    latest: RawSettings,
    text: LastValidText,
}

/// The last text of the file that has been applied, and with which the member could start. Clones
/// share it.
#[derive(Clone)]
pub struct LastValidText(Arc<Mutex<String>>);

impl LastValidText {
    pub fn get(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set(&self, text: &str) {
        text.clone_into(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// The text may have secrets.
impl fmt::Debug for LastValidText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("LastValidText")
    }
}

/// The result of rereading a valid file.
#[derive(Debug)]
pub struct Reloaded {
    pub config: Config,
    /// The capacity of each mailbox, by its key in the `[mailbox]` table.
    pub mailboxes: BTreeMap<&'static str, usize>,
    /// The reloadable options that have changed since the last reload.
    pub changes: Vec<Change>,
    /// The other options that differ from their values at startup. Their values are omitted because
    /// some are secret.
    pub needs_restart: Vec<&'static str>,
    /// Warnings about the file, such as misspelled keys.
    pub notices: Vec<String>,
}

/// A changed option.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    /// The name of the option.
    pub option: &'static str,
    /// The previous value.
    pub from: String,
    pub to: String,
}

impl ConfigFile {
    pub(super) fn new(inputs: Inputs, values: RawSettings, text: String) -> ConfigFile {
        let text = LastValidText(Arc::new(Mutex::new(text)));
        ConfigFile { inputs, at_startup: values.clone(), latest: values, text }
    }

    pub fn last_valid_text(&self) -> LastValidText {
        self.text.clone()
    }

    pub fn path(&self) -> PathBuf {
        self.inputs.config_file().expect("the member has a configuration file")
    }

    /// Validates a new text of the file, and changes nothing. Blocks on file I/O.
    pub fn check(&self, text: &str) -> Result<Config, ConfigError> {
        self.build(text, &mut Vec::new()).map(|(config, _)| config)
    }

    fn build(
        &self,
        text: &str,
        notices: &mut Vec<String>,
    ) -> Result<(Config, RawSettings), ConfigError> {
        let Combined { values, is_advertise_required, .. } = self.inputs.combine(text, notices)?;
        Ok((build::build(&values, is_advertise_required, notices)?, values))
    }

    /// Validates and takes over a new text of the file. Blocks on file I/O. After an error, the next
    /// reload still compares the file with the last valid one.
    pub fn reload(&mut self, text: &str) -> Result<Reloaded, ConfigError> {
        let mut notices = Vec::new();
        let (config, values) = self.build(text, &mut notices)?;
        let (mut changes, mut needs_restart) = (Vec::new(), Vec::new());
        for setting in SETTINGS {
            let (option, to) = (setting.name, values.text(setting.name));
            if setting.is_reloadable {
                let from = self.latest.text(option);
                changes.extend((from != to).then_some(Change { option, from, to }));
            } else if !setting.is_for_bootstrap && differs(&self.at_startup, &values, option) {
                needs_restart.push(option);
            }
        }
        let mailboxes = SETTINGS.iter().filter_map(|setting| {
            Some((setting.name.strip_prefix("mailbox-")?, values.value(setting.name)))
        });
        let mailboxes = mailboxes.collect();
        self.latest = values;
        Ok(Reloaded { config, mailboxes, changes, needs_restart, notices })
    }
}

/// Whether an option has different effects. `max-txn-ops` limits more once it is set at all.
fn differs(old: &RawSettings, new: &RawSettings, option: &'static str) -> bool {
    old.text(option) != new.text(option)
        || (option == "max-txn-ops" && old.get(option).is_some() != new.get(option).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_relative_to_the_values_in_effect() {
        let mut inputs = Inputs::default();
        inputs.flags.config_file = Some("callboard.toml".to_owned());
        let mut file = ConfigFile::new(inputs, RawSettings::default(), String::new());
        let mut reload = |text: &str| {
            file.reload(text).map(|reloaded| (reloaded.changes, reloaded.needs_restart))
        };
        let store = |from: &str, to: &str| {
            vec![Change { option: "mailbox-store", from: from.to_owned(), to: to.to_owned() }]
        };
        let text = "max-txn-ops = 5\n[mailbox]\nstore = 7\nwatch = 128\n";
        assert_eq!(reload(text), Ok((store("4096", "7"), vec!["max-txn-ops"])));
        assert_eq!(reload(text), Ok((vec![], vec!["max-txn-ops"])));
        assert_eq!(reload(&text.replace('5', "128")), Ok((vec![], vec!["max-txn-ops"])));
        assert!(reload("[mailbox]\nstore = 9\nwatch = 0\n").is_err());
        assert_eq!(reload("[mailbox]\n"), Ok((store("7", "4096"), vec![])));
        let mailboxes = file.reload(text).unwrap().mailboxes;
        assert!(file.reload("typo = 1").is_err() && file.check("").is_ok());
        assert_eq!((mailboxes["store"], mailboxes["peer-inbox"]), (7, 256));
    }
}
