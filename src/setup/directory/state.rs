//! `state.toml`: what `setup` has done, and what it has learned from the cluster.

use std::collections::{BTreeMap, BTreeSet};

use callboard_client::error::CommandError;
use serde::{Deserialize, Serialize};

use crate::setup::options::Options;

pub const FILE: &str = "state.toml";
const FORMAT: u32 = 1;

/// How far the cluster is known to have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// It has not been seen running.
    New,
    /// The directory has had no records, so the cluster may or may not have run.
    #[default]
    Unknown,
    /// It has run, but a founder may have yet to start.
    Founded,
    /// All founders have started, or the members have changed. No member founds a cluster.
    Established,
}

/// The contents of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct State {
    format: u32,
    pub phase: Phase,
    /// The cluster's ID, in hexadecimal.
    pub cluster_id: String,
    /// Whether `setup apply` looks after the hosts.
    pub uses_ssh: bool,
    /// The versions of the members' files that have been rolled out, oldest first.
    pub versions: Vec<String>,
    /// The members whose hosts may lack the latest revocations.
    pub awaiting_revocations: BTreeSet<String>,
    /// The users that have files, but may not have been created in the cluster.
    pub unfinished_users: BTreeSet<String>,
    /// The replicas that the cluster no longer lists.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_replicas: BTreeSet<String>,
    /// The validity periods from `--days`, by the subdirectory of the member or user.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub days: BTreeMap<String, u32>,
    /// Present until the cluster is established.
    pub founding: Option<Founding>,
    /// Present from the confirmation of `setup restore` until that has finished.
    pub recovery: Option<Recovery>,
    /// The members as the cluster has last listed them, or else the founders.
    pub members: BTreeMap<String, KnownMember>,
    /// The members whose last update has not succeeded.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attempts: BTreeMap<String, Attempt>,
    /// Each user's revoked passwords, which a restore can bring back.
    pub revoked_passwords: BTreeMap<String, BTreeSet<String>>,
    /// The serial number of each member's `server.crt`, whose names the description has accounted for.
    pub server_certificates: BTreeMap<String, String>,
    /// The options that were last written to each member's configuration file.
    pub written: BTreeMap<String, Options>,
}

/// What the founders need to found the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Founding {
    pub token: String,
    pub root_password_hash: String,
}

/// A `setup restore` that has begun. It is recorded before any member is stopped.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Recovery {
    /// The command with the flags that select the source. They tell a repetition from a new restore.
    pub command: String,
    /// The SHA-256 of the snapshot, which identifies that source instead of its path.
    pub snapshot_checksum: Option<String>,
    /// The position in the backup to which a time has resolved. A time such as `10m` would move.
    pub position: Option<String>,
    /// The ID of the cluster that is being recovered, and then those of any abandoned attempts.
    pub former_cluster_ids: Vec<String>,
    /// The members that are to vote in the new cluster.
    pub voters: BTreeSet<String>,
    /// The members that are to be its replicas.
    pub replicas: BTreeSet<String>,
    /// The members that have a new host at another address.
    pub moved: BTreeSet<String>,
    /// The members whose hosts are new, and have new keys.
    pub rekeyed: BTreeSet<String>,
    /// The result, once the first member has its data. The cluster ID is then the new one, and only
    /// then may a member start.
    pub result: Option<RecoveryResult>,
}

/// The data with which a restored cluster begins.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RecoveryResult {
    /// The revision of the source.
    pub source_revision: u64,
    /// The revision at which the new cluster begins.
    pub first_revision: u64,
}

/// Something that is wrong with a member or its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The member is stopped, or has not caught up with a quorum.
    Unready,
    /// The member does not serve a new client on this machine.
    Unserved,
    NoWrites,
    NoSpaceAlarm,
    CorruptAlarm,
    Backup,
    /// Another member was ready before the update, and no longer is. This is never an earlier fault,
    /// so it is never stored.
    OtherUnready,
}

impl Fault {
    /// Returns whether any member can be the cause.
    pub fn is_shared(self) -> bool {
        !matches!(self, Fault::Unready | Fault::Unserved)
    }
}

/// An update of a member that has begun. It is recorded first, so that it outlasts an interruption.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Attempt {
    /// The checksum of the options that the member was to get.
    pub options: String,
    /// The faults from before the update. Any other may be its result.
    pub earlier_faults: BTreeSet<Fault>,
    pub has_new_certificates: bool,
    /// Whether the member has gone back, and works as before.
    pub is_undone: bool,
    /// The other members that were ready before the update.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ready_members: BTreeSet<String>,
    /// The version of the package that the update was to replace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_package: Option<String>,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct KnownMember {
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_replica: bool,
}

impl State {
    /// Parses the file. Errors name `path`.
    pub fn parse(path: &str, text: &str) -> Result<State, CommandError> {
        let hint = "restore the file from a backup, or use the release that has written it";
        let invalid =
            |reason: &str| CommandError::input(format!("{path}: {reason}")).with_hint(hint);
        let state: State = toml::from_str(text).map_err(|error| invalid(error.message()))?;
        if state.format == FORMAT { Ok(state) } else { Err(invalid("unknown format")) }
    }

    pub fn text(&mut self) -> String {
        self.format = FORMAT;
        let text = toml::to_string(self).expect("the state is plain data");
        format!("# The records of `callboard setup`. Edit cluster.toml instead.\n\n{text}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_format_is_kept() {
        let text = include_str!("../../../tests/golden/formats/setup-v1/state.toml");
        let parsed: State = toml::from_str(text).unwrap();
        // The conversion of a directory removes this field.
        let current = text.replace("locked-out-of = [\"n1\"]\n", "");
        assert_eq!(toml::to_string(&parsed).unwrap(), current);

        let text = include_str!("../../../tests/golden/formats/setup-v1/state-recovery.toml");
        let parsed: BTreeMap<String, Recovery> = toml::from_str(text).unwrap();
        assert_eq!(toml::to_string(&parsed).unwrap(), text);

        for text in [
            include_str!("../../../tests/golden/formats/setup-v1/state-attempts.toml"),
            include_str!("../../../tests/golden/formats/setup-v1/state-attempts-package.toml"),
        ] {
            let parsed: BTreeMap<String, Attempt> = toml::from_str(text).unwrap();
            assert_eq!(toml::to_string(&parsed).unwrap(), text);
        }
    }
}
