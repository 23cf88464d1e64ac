//! The identity of a history, which does not come from the configuration.
//!
//! Cluster and member IDs are derived from peer URLs, so a cluster that is founded or restored
//! twice has the same IDs, terms and indexes for different entries. Each data directory therefore
//! has a random ID, and a [`Roster`] binds each member ID to one directory for good. Two histories
//! can differ only if they began with different states, or if some member ID has voted from two
//! directories. In both cases their rosters conflict. [`super::fingerprints`] covers directories that
//! were rolled back.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use super::{fingerprints::Fingerprints, mvcc::State, record_file::RecordFile};
use crate::types::{DirectoryId, Index, MemberId, Revision};

/// The maximum number of entries, which keeps a roster within the limit for HTTP headers. Later
/// members are not listed.
const ENTRIES_MAX: usize = 1024;
/// The entry that identifies the initial state. No member has this ID.
const ORIGIN: MemberId = MemberId(0);
/// The origin of a cluster that began without data.
const EMPTY_ORIGIN: DirectoryId = DirectoryId(0);
/// The bit that marks the origin of a cluster that was adopted from etcd.
const ADOPTED_ORIGIN: u64 = 1 << 63;
/// The entry that holds the digest of an adopted state. No member has this ID either.
const ADOPTED_DIGEST: MemberId = MemberId(u64::MAX);
/// The ID of every directory from before release 0.3.0. It is not random, so that a copy made before
/// the upgrade gets the same one.
const UPGRADED_DIRECTORY: DirectoryId = DirectoryId(1);

/// The directory of each member that is known to have started, including removed ones. It only
/// grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Roster(BTreeMap<MemberId, DirectoryId>);

/// Two rosters belong to different histories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the members have different histories")]
pub struct HistoryConflict;

/// A text is not a roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid roster")]
pub struct InvalidRoster;

impl Roster {
    /// Returns the roster of a founder of an empty cluster.
    pub fn founded() -> Roster {
        Roster([(ORIGIN, EMPTY_ORIGIN)].into())
    }

    /// Returns the roster of a member that is restored with this state.
    pub fn restored(state: &State) -> Roster {
        let StoreSummary { revision, keys } = StoreSummary::of(state);
        let numbers = [state.applied_index.0, state.applied_term.0, revision.0, keys];
        let checksum = crc32c::crc32c(&numbers.map(u64::to_le_bytes).concat());
        Roster([(ORIGIN, DirectoryId(1 << 32 | u64::from(checksum)))].into())
    }

    /// Returns the roster of a member that starts with the state after etcd's log, which ends at
    /// `index`.
    pub fn adopted(index: Index, digest: u32) -> Roster {
        let origin = (ORIGIN, DirectoryId(ADOPTED_ORIGIN | index.0));
        Roster([origin, (ADOPTED_DIGEST, DirectoryId(digest.into()))].into())
    }

    /// Returns the digest of the state that was adopted, unless release 0.3.0 has adopted it.
    pub fn adopted_digest(&self) -> Option<u32> {
        self.0.get(&ADOPTED_DIGEST)?.0.try_into().ok()
    }

    /// Returns the last index of etcd's log, if the history is known to have begun with one.
    pub fn adopted_at(&self) -> Option<Index> {
        self.0.get(&ORIGIN)?.0.checked_sub(ADOPTED_ORIGIN).map(Index)
    }

    /// Returns whether the history is known to have begun without data.
    pub fn is_founded(&self) -> bool {
        self.0.get(&ORIGIN) == Some(&EMPTY_ORIGIN)
    }

    /// Returns the number of entries, which identifies the version of one member's roster.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Returns the listed members.
    pub fn members(&self) -> impl Iterator<Item = MemberId> {
        self.0.keys().copied().filter(|&id| id != ORIGIN && id != ADOPTED_DIGEST)
    }

    /// Returns the members whose directories have a random ID, which no other cluster has.
    pub fn random_entries(&self) -> impl Iterator<Item = (MemberId, DirectoryId)> {
        let entries = self.members().map(|member| (member, self.0[&member]));
        entries.filter(|&(_, directory)| directory != UPGRADED_DIRECTORY)
    }

    /// Lists a member's directory, unless the member is already listed.
    pub fn add(&mut self, member: MemberId, directory: DirectoryId) {
        if self.0.len() < ENTRIES_MAX {
            self.0.entry(member).or_insert(directory);
        }
    }

    /// Returns whether the two belong to different histories.
    pub fn conflicts_with(&self, other: &Roster) -> bool {
        other.0.iter().any(|(id, theirs)| self.0.get(id).is_some_and(|ours| ours != theirs))
    }

    /// Adds the entries of another member's roster. `holders` are the two members; one that neither
    /// roster lists has a directory from an earlier release.
    pub fn merge(&mut self, other: &Roster, holders: [MemberId; 2]) -> Result<(), HistoryConflict> {
        if self.conflicts_with(other) {
            return Err(HistoryConflict);
        }
        for (&member, &directory) in &other.0 {
            self.add(member, directory);
        }
        for member in holders {
            self.add(member, UPGRADED_DIRECTORY);
        }
        Ok(())
    }
}

/// Formats the entries as `member=directory` in hexadecimal, separated by commas.
impl fmt::Display for Roster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().enumerate().try_for_each(|(at, (member, directory))| {
            write!(f, "{}{member:x}={:x}", if at == 0 { "" } else { "," }, directory.0)
        })
    }
}

impl FromStr for Roster {
    type Err = InvalidRoster;

    fn from_str(text: &str) -> Result<Roster, InvalidRoster> {
        let hex = |text| u64::from_str_radix(text, 16).map_err(|_| InvalidRoster);
        let mut entries = BTreeMap::new();
        for entry in text.split_terminator(',') {
            let (member, directory) = entry.split_once('=').ok_or(InvalidRoster)?;
            let earlier = entries.insert(MemberId(hex(member)?), DirectoryId(hex(directory)?));
            if earlier.is_some() || entries.len() > ENTRIES_MAX {
                return Err(InvalidRoster);
            }
        }
        Ok(Roster(entries))
    }
}

impl TryFrom<String> for Roster {
    type Error = InvalidRoster;

    fn try_from(text: String) -> Result<Roster, InvalidRoster> {
        text.parse()
    }
}

impl From<Roster> for String {
    fn from(roster: Roster) -> String {
        roster.to_string()
    }
}

/// What an operator needs to choose between two histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSummary {
    /// The current revision. 0 if it is unknown.
    pub revision: Revision,
    /// The number of keys.
    pub keys: u64,
}

impl StoreSummary {
    /// Summarizes a state.
    pub fn of(state: &State) -> StoreSummary {
        StoreSummary { revision: state.revision, keys: state.key_count() as u64 }
    }
}

impl fmt::Display for StoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            StoreSummary { revision: Revision(0), .. } => f.write_str("revision unknown"),
            StoreSummary { revision, keys: 1 } => write!(f, "revision {revision}, 1 key"),
            StoreSummary { revision, keys } => write!(f, "revision {revision}, {keys} keys"),
        }
    }
}

/// A member of another history that has called a member which had founded a cluster alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Its ID.
    pub member: MemberId,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its store at the time.
    pub store: StoreSummary,
}

/// Whether a member may serve its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HistoryStage {
    /// The directory has not been given its ID yet.
    New,
    /// The member serves.
    #[default]
    Started,
    /// The operator has chosen this history with `force-new-cluster`. It is never superseded.
    Forced,
    /// The member had founded a cluster alone, although its own cluster still existed. It does not
    /// serve.
    Superseded(Caller),
}

/// The contents of `member/peers/roster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RosterRecord {
    /// Whether the member may serve.
    pub stage: HistoryStage,
    /// Its roster.
    pub roster: Roster,
    /// Whether the member has founded its cluster, and has not served it for long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_provisional: bool,
    /// The committed fingerprints.
    #[serde(default, skip_serializing_if = "Fingerprints::is_empty")]
    pub fingerprints: Fingerprints,
    /// The replicas that `force-new-cluster` has removed on this member.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub orphans: BTreeSet<MemberId>,
}

impl RecordFile for RosterRecord {
    const TITLE: &str = "callboard roster, version 1";
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster(text: &str) -> Roster {
        text.parse().unwrap()
    }

    #[test]
    fn file_version_1_is_stable() {
        let store = StoreSummary { revision: Revision(21), keys: 20 };
        let caller = Caller { member: MemberId(2), peer_urls: vec!["http://b:2380".into()], store };
        let superseded = concat!(
            r#"{"superseded":{"member":2,"peer_urls":["http://b:2380"],"#,
            r#""store":{"revision":21,"keys":20}}}"#
        );
        for (stage, checksum, json) in [
            (HistoryStage::New, "d67be253", r#""new""#),
            (HistoryStage::Started, "7e58dbe2", r#""started""#),
            (HistoryStage::Forced, "214ef281", r#""forced""#),
            (HistoryStage::Superseded(caller), "34af4784", superseded),
        ] {
            let record = RosterRecord { stage, roster: roster("0=0,a=7"), ..Default::default() };
            let text = format!(
                "callboard roster, version 1, {checksum}\n{{\"stage\":{json},\"roster\":\"0=0,a=7\"}}\n"
            );
            assert_eq!(record.encode(), text);
            assert_eq!(RosterRecord::decode(text.as_bytes()), Some(record));
        }
    }

    #[test]
    fn the_optional_fields_are_stable() {
        let json =
            r#"{"stage":"started","roster":"a=7","is_provisional":true,"fingerprints":"2:3:c0"}"#;
        let record = RosterRecord {
            stage: HistoryStage::Started,
            roster: roster("a=7"),
            is_provisional: true,
            fingerprints: "2:3:c0".parse().unwrap(),
            orphans: BTreeSet::new(),
        };
        assert_eq!(record.encode().lines().nth(1), Some(json));
        assert_eq!(RosterRecord::decode(record.encode().as_bytes()), Some(record.clone()));
        let record = RosterRecord { orphans: [MemberId(5)].into(), ..record };
        assert!(record.encode().ends_with(",\"fingerprints\":\"2:3:c0\",\"orphans\":[5]}\n"));
        assert_eq!(RosterRecord::decode(record.encode().as_bytes()), Some(record));
    }

    #[test]
    fn rosters_merge_unless_a_member_has_two_directories() {
        for (ours, theirs, expected) in [
            ("0=0,a=7", "0=0,b=8,c=9", Ok("0=0,a=7,b=8,c=9")),
            ("a=7,c=9", "b=8,c=5", Err(HistoryConflict)),
            ("0=0,a=7", "0=100000003,b=8", Err(HistoryConflict)),
            ("", "", Ok("a=1,b=1")),
            ("", "a=7,b=8", Ok("a=7,b=8")), // a lost roster is recovered from a peer
            ("a=1,b=1", "0=0,b=8", Err(HistoryConflict)),
        ] {
            let mut merged = roster(ours);
            let result = merged.merge(&roster(theirs), [MemberId(0xa), MemberId(0xb)]);
            assert_eq!(merged, roster(expected.unwrap_or(ours)), "{ours} and {theirs}");
            assert_eq!(result.is_ok(), expected.is_ok(), "{ours} and {theirs}");
        }
    }

    #[test]
    fn malformed_and_oversized_rosters_are_rejected() {
        let entries =
            |count| (0..count).map(|id| format!("{id:x}=2")).collect::<Vec<_>>().join(",");
        for text in ["a", "a=", "=1", "a=1,,b=2", "a=1,a=1", "a=x", &entries(ENTRIES_MAX + 1)] {
            assert_eq!(text.parse::<Roster>(), Err(InvalidRoster), "{text}");
        }
        let mut full = roster(&entries(ENTRIES_MAX));
        full.add(MemberId(u64::MAX), DirectoryId(2));
        assert_eq!(full.size(), ENTRIES_MAX);
    }

    #[test]
    fn an_adopted_origin_is_stable_and_lists_no_member() {
        let adopted = Roster::adopted(Index(7), 0xab);
        assert_eq!(adopted, roster("0=8000000000000007,ffffffffffffffff=ab"));
        assert_eq!((adopted.adopted_digest(), adopted.members().count()), (Some(0xab), 0));
        assert!(adopted.conflicts_with(&Roster::adopted(Index(7), 0xac)));
    }

    /// Members of different releases must derive the same origin from the same snapshot.
    #[test]
    fn the_origin_of_a_restored_state_is_stable() {
        assert_eq!(Roster::restored(&State::new(Vec::new())), roster("0=1789d3b54"));
    }
}
