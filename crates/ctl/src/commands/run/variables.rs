//! Converts the keys in a folder to environment variables.

use std::{
    collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _, process::Command,
};

use bytes::Bytes;
use callboard_client::{
    error::CommandError,
    output::shown,
    rpc::api::mvccpb::KeyValue,
    system::subprocess::{is_valid_variable, variable_name},
};

use crate::keys::folders::number_of_keys;

/// A program's environment variables.
#[derive(Clone, Debug, Default)]
pub struct Variables {
    /// The names and values.
    pub values: BTreeMap<String, OsString>,
    /// Notes for the user about which keys were skipped and why.
    pub notes: Vec<String>,
    /// The first key whose value the program does not get, and the cause.
    first_skipped: Option<String>,
    /// The values that cannot be passed to a program, by the notes that name their keys.
    unusable: BTreeMap<String, Bytes>,
}

/// A program notices only the values.
impl PartialEq for Variables {
    fn eq(&self, other: &Variables) -> bool {
        self.values == other.values
    }
}

impl Variables {
    /// Returns the variables for the keys in a folder. Fails if two keys with different values map
    /// to the same name.
    pub fn from_keys(folder: &Bytes, keys: &[KeyValue]) -> Result<Variables, CommandError> {
        let mut variables = Variables::default();
        let mut sources: BTreeMap<String, &KeyValue> = BTreeMap::new();
        for key in keys {
            let key_name = shown(&key.key);
            let Some(name) = variable_name(&key.key[folder.len()..]) else {
                let note = format!("{key_name}: not a valid variable name");
                variables.notes.push(format!("skipped {note}"));
                // Some tools create a key for the folder itself.
                if key.key != folder {
                    variables.first_skipped.get_or_insert(note);
                }
                continue;
            };
            if !is_valid_variable(&name, &key.value) {
                let cause =
                    if key.value.contains(&0) { "contains a NUL byte" } else { "is too long" };
                let note = format!("{key_name}: its value {cause}");
                variables.notes.push(format!("skipped {note}"));
                variables.first_skipped.get_or_insert_with(|| note.clone());
                variables.unusable.insert(note, key.value.clone());
                continue;
            }
            if let Some(other) = sources.insert(name.clone(), key)
                && other.value != key.value
            {
                let other = shown(&other.key);
                let message = format!("{other} and {key_name} both map to the variable {name}");
                let hint = "rename one of them, or choose a folder that contains only one";
                return Err(CommandError::input(message).with_hint(hint));
            }
            if name == "PATH" {
                variables.notes.push(format!("{key_name} overrides PATH"));
            }
            variables.values.insert(name, OsString::from_vec(key.value.to_vec()));
        }
        if variables.values.is_empty() {
            let folder = shown(folder);
            let keys = number_of_keys(keys.len() as u64);
            return Err(CommandError::input(format!(
                "{folder} has {keys}, but no valid variables"
            )));
        }
        Ok(variables)
    }

    /// Fails if a key has not become a variable.
    pub fn require_complete(self) -> Result<Variables, CommandError> {
        match self.first_skipped {
            Some(cause) => Err(CommandError::input(cause)
                .with_hint("--allow-skipped runs the program without such keys")),
            None => Ok(self),
        }
    }

    /// Fails if a value cannot be passed to the program, unless `earlier` has it too.
    pub fn require_usable(self, earlier: &Variables) -> Result<Variables, CommandError> {
        match self.unusable.iter().find(|(note, value)| earlier.unusable.get(*note) != Some(value))
        {
            Some((note, _)) => Err(CommandError::input(note.clone())),
            None => Ok(self),
        }
    }

    /// Prepares to run a program and its arguments with these variables.
    pub fn command(&self, words: &[OsString]) -> Command {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(&self.values);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(keys: &[(&str, &str)]) -> Result<Variables, CommandError> {
        let keys = keys.iter().map(|(key, value)| KeyValue {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..KeyValue::default()
        });
        Variables::from_keys(&Bytes::from_static(b"/app/"), &keys.collect::<Vec<_>>())
    }

    #[test]
    fn keys_become_variables() {
        let keys = [("/app/db-host", "a"), ("/app/db/port", "1"), ("/app/log.level", "x\ny")];
        let found = variables(&keys).unwrap();
        assert_eq!(found.notes, [""; 0]);
        let expected = [("DB_HOST", "a"), ("DB_PORT", "1"), ("LOG_LEVEL", "x\ny")];
        assert_eq!(found.values, expected.map(|(n, v)| (n.to_owned(), v.into())).into());
    }

    #[test]
    fn only_an_unchanged_value_may_stay_unusable() {
        let with = |value| variables(&[("/app/a", "1"), ("/app/b", value)]).unwrap();
        assert!(with("\0").require_usable(&with("\0")).is_ok());
        assert!(with("\0").require_usable(&with("\0\0")).is_err());
        assert!(with("\0").require_usable(&with("2")).is_err());
    }

    #[test]
    fn skipped_keys_are_reported() {
        let keys = [("/app/", "a"), ("/app/1st", "a"), ("/app/a", "\0"), ("/app/é", "1")];
        let found = variables(&[&keys[..], &[("/app/path", "x")]].concat()).unwrap();
        assert_eq!(
            found.notes,
            [
                "skipped /app/: not a valid variable name",
                "skipped /app/1st: not a valid variable name",
                "skipped /app/a: its value contains a NUL byte",
                "skipped /app/é: not a valid variable name",
                "/app/path overrides PATH",
            ]
        );
        let error = variables(&keys).unwrap_err();
        assert_eq!(error.message, "/app/ has 4 keys, but no valid variables");
    }

    #[test]
    fn two_keys_for_one_variable_are_an_error() {
        assert!(variables(&[("/app/a-b", "1"), ("/app/a/b", "1")]).is_ok());
        let error = variables(&[("/app/a-b", "1"), ("/app/a/b", "2")]).unwrap_err();
        assert_eq!(error.message, "/app/a-b and /app/a/b both map to the variable A_B");
    }
}
