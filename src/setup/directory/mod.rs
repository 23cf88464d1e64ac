//! A cluster's directory on the workstation.
//!
//! ```text
//! cluster.toml           the user's description of the cluster
//! state.toml             the records of `setup`
//! client-ca/, peer-ca/   ca.crt and ca.key, as `callboard cert` writes them, and their records
//! admin/, users/NAME/    ca.crt, client.crt, client.key and password
//! NAME/                  a member's files, which follow from all of the above
//! ```

mod authority;
mod backup;
mod certificates;
mod contexts;
mod conversion;
mod description;
mod edits;
mod members;
mod recovery;
mod staged;
mod state;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::Path,
};

use callboard_client::error::CommandError;

use self::{authority::Authority, description::Description, staged::StagedDir, state::State};
pub(super) use self::{
    authority::{DAY_SECONDS, Owner, ReplacementStep},
    certificates::{Renewal, random_word, user_dir},
    state::{Attempt, Fault, Founding, KnownMember, Phase, Recovery, RecoveryResult},
};
pub use self::{backup::BackupSettings, contexts::DirectorySelector};
use super::{
    console::{Console, explained},
    files::{self, PRIVATE, PUBLIC},
    member_files::Port,
};

const GITIGNORE: &str = "# Everything else is secret or generated. Back it up in a private place.\n\
                         *\n!/.gitignore\n!/cluster.toml\n";

/// A locked cluster directory. Changes take effect with [`ClusterDir::save`].
pub(super) struct ClusterDir {
    pub files: StagedDir,
    pub description: Description,
    pub state: State,
    /// Lines for the report, which are printed when the changes are saved.
    pub notes: Vec<String>,
    /// The subdirectories that cannot be brought up to date, each with the reason. They are left alone.
    problems: BTreeMap<String, String>,
    authorities: [Authority; 2],
    /// The description as it was read. The user may edit the file while a command runs.
    saved_description: String,
    /// The members' client URLs before the cluster was asked for them. `None` until then.
    earlier_endpoints: Option<Vec<String>>,
    _lock: File,
}

impl ClusterDir {
    /// Creates the directory and its CAs. Fails if the directory has any files.
    pub fn create(path: &Path) -> Result<ClusterDir, CommandError> {
        files::create_dir(path)?;
        let lock = files::lock(path)?;
        if fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(CommandError::failure(format!("{} is not empty", path.display()))
                .with_hint("a new cluster needs a new directory")
                .with_hint("`setup apply` and `setup member` change an existing cluster"));
        }
        let [client, peer] = Port::ALL.map(Authority::create);
        let mut files = StagedDir::new(path);
        write_empty_records(&mut files);
        let mut dir = ClusterDir::load(files, [client?, peer?], lock)?;
        dir.state.phase = Phase::New;
        Ok(dir)
    }

    /// Opens a directory of any release, and adds to its description what was changed elsewhere in it.
    fn open(path: &Path) -> Result<ClusterDir, CommandError> {
        let mut files = StagedDir::new(path);
        let hint = "--dir must name the directory that `setup cluster` has written";
        files.require("client-ca/ca.crt").map_err(|error| error.with_hint(hint))?;
        let lock = files::lock(path)?;
        let has_records = files.has(state::FILE);
        if !has_records {
            write_empty_records(&mut files);
        }
        conversion::convert_files(&mut files)?;
        let [client, peer] = Port::ALL.map(|port| Authority::read(&files, port));
        let mut dir = ClusterDir::load(files, [client?, peer?], lock)?;
        if !has_records {
            dir.begin_records()?;
        }
        dir.convert_records()?;
        dir.adopt_edits()?;
        dir.record_certificates()?;
        Ok(dir)
    }

    fn load(
        files: StagedDir,
        authorities: [Authority; 2],
        lock: File,
    ) -> Result<ClusterDir, CommandError> {
        let state = State::parse(&files.shown(state::FILE), &files.require(state::FILE)?)?;
        let path = files.path.join(description::FILE);
        let description = Description::parse(&path, &files.require(description::FILE)?)?;
        Ok(ClusterDir {
            files,
            saved_description: description.text(),
            description,
            state,
            notes: Vec::new(),
            problems: BTreeMap::new(),
            authorities,
            earlier_endpoints: None,
            _lock: lock,
        })
    }

    /// Returns the path of `cluster.toml` for a message.
    pub fn description_path(&self) -> String {
        self.files.shown(description::FILE)
    }

    pub fn authority(&self, port: Port) -> &Authority {
        &self.authorities[port as usize]
    }

    pub fn authority_mut(&mut self, port: Port) -> &mut Authority {
        &mut self.authorities[port as usize]
    }

    /// Makes a change to a subdirectory. After a failure, it stays as it is on disk.
    fn attempt(
        &mut self,
        subdir: &str,
        change: impl FnOnce(&mut Self) -> Result<(), CommandError>,
    ) {
        if !self.problems.contains_key(subdir)
            && let Err(error) = change(self)
        {
            self.files.discard(subdir);
            self.problems.insert(subdir.to_owned(), explained(error));
        }
    }

    /// Fails if a subdirectory that `is_needed` could not be brought up to date.
    pub fn check(&self, is_needed: impl Fn(&str) -> bool) -> Result<(), CommandError> {
        let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
        for (subdir, reason) in self.problems.iter().filter(|(subdir, _)| is_needed(subdir)) {
            by_reason.entry(reason).or_default().push(self.files.shown(subdir));
        }
        let lines = by_reason
            .iter()
            .map(|(reason, dirs)| format!("cannot update {}: {reason}", dirs.join(", ")));
        let lines: Vec<_> = lines.collect();
        if lines.is_empty() { Ok(()) } else { Err(CommandError::failure(lines.join("\n"))) }
    }

    /// Writes the changes, updates the administrator's contexts, and prints the notes.
    pub fn save(&mut self, console: &mut Console<'_>) -> Result<(), CommandError> {
        for authority in &self.authorities {
            authority.write(&mut self.files);
        }
        let text = self.description.text();
        if self.saved_description != text {
            self.files.write(description::FILE, &text, PUBLIC);
            self.saved_description = text;
        }
        self.files.write(state::FILE, &self.state.text(), PRIVATE);
        self.files.commit()?;
        if let Err(error) = self.update_contexts(console.environment) {
            self.notes.push(format!("Could not update the context: {error}"));
        }
        console.print_all(self.notes.drain(..));
        Ok(())
    }
}

/// Writes an empty state and, unless the directory has them, an empty description and `.gitignore`.
fn write_empty_records(files: &mut StagedDir) {
    files.write(state::FILE, &State::default().text(), PRIVATE);
    for (name, text) in [(description::FILE, description::TEMPLATE), (".gitignore", GITIGNORE)] {
        if !files.has(name) {
            files.write(name, text, PUBLIC);
        }
    }
}
