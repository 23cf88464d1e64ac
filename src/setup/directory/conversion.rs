//! Converts a directory of an earlier release when it is opened, so that no other code has to know
//! its form. Like any change, the conversion takes effect when the directory is saved.

use std::process::Command;

use callboard_client::error::CommandError;
use toml::{Table, Value};

use super::{
    ClusterDir,
    authority::DAY_SECONDS,
    description,
    staged::StagedDir,
    state::{self, Phase},
};
use crate::{
    clock::unix_seconds,
    setup::{
        files::{PRIVATE, PUBLIC},
        member_files::{CONFIG, Port, checksum},
        options::with_current_names,
    },
};

/// Converts the files that could not be loaded otherwise. A malformed file is left to its reader.
pub(super) fn convert_files(files: &mut StagedDir) -> Result<(), CommandError> {
    if let Some(text) = with_attempts(&files.require(state::FILE)?) {
        files.write(state::FILE, &text, PRIVATE);
    }
    let configs = files.list("")?.into_iter().map(|name| format!("{name}/{CONFIG}"));
    for name in configs.chain([description::FILE.to_owned()]) {
        if let Ok(Some(text)) = files.read(&name) {
            files.write(&name, &with_current_names(&text), PUBLIC);
        }
    }
    Ok(())
}

/// Turns `locked-out-of`, in which release 0.7.0 lists the members whose update has failed, into
/// `attempts`. Returns `None` if the state does not have it.
fn with_attempts(state: &str) -> Option<String> {
    let mut state: Table = state.parse().ok()?;
    let names: Vec<String> = state.remove("locked-out-of")?.try_into().ok()?;
    let attempts = state.entry("attempts").or_insert(Table::new().into()).as_table_mut()?;
    attempts.extend(names.into_iter().map(|name| (name, Value::from(Table::new()))));
    Some(state.to_string())
}

impl ClusterDir {
    /// Starts the records of a directory from release 0.6.0, which has none. Its description is
    /// empty, and gets the members and their options like any other edit.
    pub(super) fn begin_records(&mut self) -> Result<(), CommandError> {
        self.notes.push(format!("{} now describes the cluster.", self.description_path()));
        if self.users()?.len() > 1 {
            self.state.phase = Phase::Founded;
        }
        // That release's certificates last a year. It has overwritten those that it renewed.
        for authority in &mut self.authorities {
            authority.set_unrecorded_until(unix_seconds() + 365 * DAY_SECONDS);
        }
        // It has written no .gitignore.
        let git =
            Command::new("git").args(["ls-files", "*.key"]).current_dir(&self.files.path).output();
        if git.is_ok_and(|git| !git.stdout.is_empty()) {
            self.notes.push(
                "Warning: git tracks private keys in this directory. If others can read the \
                 repository, remove the keys from it, revoke the users and replace both CAs."
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Adds what the loaded records lack.
    pub(super) fn convert_records(&mut self) -> Result<(), CommandError> {
        // Release 0.6.0 has no revocation lists, and those up to 0.9.0 add them only when needed.
        for authority in self.authorities.iter_mut().filter(|it| it.crl.is_empty()) {
            authority.sign_crl()?;
        }
        // Every copy of the directory then continues with the same version.
        if self.has_version_of_texts() {
            self.record_version(&self.listed_members())?;
        }
        Ok(())
    }

    /// Returns whether the latest version is that of the members' files in the form of release
    /// 0.7.0, whose checksum covers the text of a configuration instead of its options.
    fn has_version_of_texts(&self) -> bool {
        let mut contents: String = self.authority(Port::Client).serials().collect();
        for member in self.listed_members() {
            let Ok(files) = self.member_files(&member.name) else { return false };
            contents.extend(files.others.into_values().chain([files.config]));
        }
        self.state.versions.last().is_some_and(|last| last.ends_with(&checksum(&contents)[..8]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::setup::directory::state::{Attempt, State};

    #[test]
    fn a_member_that_has_locked_the_workstation_out_gets_an_attempt() {
        let text = include_str!("../../../tests/golden/formats/setup-v1/state.toml");
        let converted = with_attempts(text).unwrap();
        assert_eq!(with_attempts(&converted), None);
        let mut state = State::parse(state::FILE, &converted).unwrap();
        assert_eq!(state.attempts.remove("n1"), Some(Attempt::default()));
        assert_eq!(state.text(), State::parse(state::FILE, text).unwrap().text());
    }
}
