//! A naive model of the keyspace at each cluster version, from docs/internals/keyspace.md and etcd's
//! behavior. It has no indexes, and keeps a full copy of the keys of every revision.
//!
//! Its only input is the log. From the product it takes the types of commands and error codes, but
//! it calls none of their methods.

pub mod access;
pub mod events;
pub mod tree;
mod users;
mod v2;
pub mod v3;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::rc::Rc;

use callboard::command::{AlarmKind, Command, MemberChange, Proposal, V2AuthInfo, V2Command, V3Op};
use callboard::storage::v3::V3Error;

use events::{Change, Event, Record};
use tree::{V2Error, ancestors};
use users::Accounts;
use v3::Outcome;
use versions::Versions;

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Key {
    pub name: String,
    pub value: String,
    pub created: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: i64,
    /// The expiry as it was known at the time of the write.
    pub expires: Option<u64>,
}

/// All keys of one revision, sorted by name.
pub type Keys = Vec<Rc<Key>>;

/// A stored directory.
#[derive(Clone, Copy, Debug, Default)]
struct Dir {
    created: u64,
    lease: i64,
    expires: Option<u64>,
}

/// A v3 lease. A v2 TTL exists only as a property of its key or directory.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Lease {
    pub ttl: u64,
    pub expires: u64,
    pub remaining: Option<u64>,
}

/// The result of a command.
#[derive(Debug, PartialEq)]
pub enum Response {
    V2(Result<Rc<Event>, V2Error>),
    V2Denied,
    /// The revision of the header, and the result.
    V3(u64, Result<Outcome, V3Error>),
    Expired(usize),
    Compacted(Result<(), V3Error>),
    /// The result does not concern the keyspace.
    Other,
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    /// Whether the cluster version is 0.5.
    pub is_raised: bool,
    pub revision: u64,
    pub compacted: u64,
    pub keys: Keys,
    dirs: BTreeMap<String, Dir>,
    pub leases: BTreeMap<i64, Lease>,
    /// The leases that replaced directories have left behind at cluster version 0.4.
    orphans: BTreeSet<i64>,
    pub accounts: Accounts,
    alarms: BTreeSet<(u64, AlarmKind)>,
    /// All revisions, including compacted ones.
    pub history: Vec<Rc<Record>>,
    past_keys: BTreeMap<u64, Keys>,
    pub versions: Versions,
    /// The changes of the next revision.
    changes: Vec<Change>,
    /// The time of the current command.
    now: u64,
}

pub fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("the generator writes only text")
}

impl Model {
    pub fn new() -> Model {
        Model { revision: 1, past_keys: [(1, Keys::new())].into(), ..Model::default() }
    }

    pub fn apply(&mut self, term: u64, proposal: &Proposal) -> Response {
        let (first, dirs_before) = (self.history.len(), self.expiring_dirs());
        let response = self.execute_command(term, proposal);
        let caller = match &proposal.command {
            Command::V2(V2Command { caller: Some(V2AuthInfo::User(caller)), .. }) => Some(caller),
            Command::V3(command) => command.caller.as_ref(),
            _ => None,
        };
        self.keep_versions(first, caller.map(|it| it.user.as_str()), &dirs_before);
        response
    }

    fn execute_command(&mut self, term: u64, proposal: &Proposal) -> Response {
        self.now = proposal.time.0;
        match &proposal.command {
            Command::V2(command) if !self.permits_v2(command) => return Response::V2Denied,
            Command::V2(command) => return Response::V2(self.v2(text(&command.path), &command.op)),
            Command::V3(command) => return self.v3(term, command),
            Command::Expire { leases } => {
                return Response::Expired(leases.iter().filter(|id| self.end_ttl(id.0)).count());
            }
            Command::Compact { revision } => {
                return Response::Compacted(self.compact(revision.0 as i64));
            }
            Command::RaiseRevision { caller, revision } => {
                let admitted = self.admit_v3(caller.as_ref(), &V3Op::Compact { revision: 0 });
                let result = admitted.map(|()| Outcome::RaisedFrom(self.revision));
                if result.is_ok() && revision.0 > self.revision {
                    (self.revision, self.compacted) = (revision.0, revision.0);
                    self.past_keys.insert(self.revision, self.keys.clone());
                }
                return Response::V3(self.revision, result);
            }
            Command::Track { caller, change } => {
                let admitted = self.admit_v3(caller.as_ref(), &V3Op::Compact { revision: 0 });
                let result = admitted.and_then(|()| self.track(change).map_err(V3Error::Tracking));
                return Response::V3(self.revision, result.map(|()| Outcome::Done));
            }
            Command::DiscardFromLargest { caller } => {
                let admitted = self.admit_v3(caller.as_ref(), &V3Op::Compact { revision: 0 });
                self.versions.discards_from_largest |= admitted.is_ok();
                return Response::V3(self.revision, admitted.map(|()| Outcome::Done));
            }
            Command::RevokeToken { .. } => return Response::V3(self.revision, Ok(Outcome::Done)),
            Command::RaiseClusterVersion => self.raise_version(),
            Command::RaiseClusterVersionV0_10
            | Command::RaiseClusterVersionV0_11
            | Command::Trial(_) => {
                unreachable!("the simulation of deployments covers trials")
            }
            Command::Alarm { member, kind, raised: true } => {
                self.alarms.insert((member.0, *kind));
            }
            Command::Alarm { member, kind, raised: false } => {
                self.alarms.remove(&(member.0, *kind));
            }
            Command::Members(MemberChange::Remove { id }) => {
                assert!(self.alarms.iter().all(|alarm| alarm.0 != id.0), "members are not modeled");
            }
            Command::Members(_) | Command::PublishMember { .. } | Command::Checkpoint => {}
        }
        Response::Other
    }

    /// Returns the IDs of all v3 leases and v2 TTLs.
    pub fn lease_ids(&self) -> BTreeSet<i64> {
        let of_keys = self.keys.iter().map(|key| key.lease);
        let held = of_keys.chain(self.dirs.values().map(|dir| dir.lease)).filter(|&id| id != 0);
        held.chain(self.leases.keys().chain(&self.orphans).copied()).collect()
    }

    pub fn key(&self, name: &str) -> Option<&Rc<Key>> {
        self.keys.iter().find(|key| key.name == name)
    }

    /// Returns whether a key and a stored directory have the same path.
    pub fn has_shared_path(&self) -> bool {
        self.keys.iter().any(|key| self.dirs.contains_key(&key.name))
    }

    pub fn has_orphaned_lease(&self) -> bool {
        !self.orphans.is_empty()
    }

    fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|alarm| alarm.1 == kind)
    }

    /// Returns the end of a TTL that starts now. It is in the year 2262 at the latest.
    fn expiry(&self, ttl: u64) -> u64 {
        (u128::from(self.now) + u128::from(ttl) * 1_000_000_000).min(i64::MAX as u128) as u64
    }

    fn write_key(&mut self, key: Key) {
        let (before, key) = (self.key(&key.name).cloned(), Rc::new(key));
        self.keys.retain(|other| other.name != key.name);
        self.keys.push(Rc::clone(&key));
        self.keys.sort_by(|a, b| a.name.cmp(&b.name));
        self.changes.push(Change { before, after: Some(key) });
    }

    fn delete_keys(&mut self, is_deleted: impl Fn(&Key) -> bool) -> Keys {
        let deleted: Keys = self.keys.extract_if(.., |key| is_deleted(key)).collect();
        let changes = deleted.iter().map(|key| Change { before: Some(key.clone()), after: None });
        self.changes.extend(changes);
        deleted
    }

    /// Makes a revision of the changes so far, with these v2 events.
    fn commit(&mut self, events: Vec<Rc<Event>>) {
        self.revision += 1;
        let changes = mem::take(&mut self.changes);
        self.history.push(Rc::new(Record { revision: self.revision, changes, events }));
        self.note_revision();
        self.past_keys.insert(self.revision, self.keys.clone());
    }

    fn compact(&mut self, revision: i64) -> Result<(), V3Error> {
        if revision <= self.compacted as i64 {
            return Err(V3Error::Compacted);
        }
        if revision > self.revision as i64 {
            return Err(V3Error::FutureRevision);
        }
        self.compacted = revision as u64;
        Ok(())
    }

    fn raise_version(&mut self) {
        self.is_raised = true;
        self.orphans.clear();
        for (path, Dir { created, .. }) in self.dirs.clone() {
            for parent in ancestors(&path) {
                self.dirs.entry(parent.to_owned()).or_insert(Dir { created, ..Dir::default() });
            }
        }
    }
}
