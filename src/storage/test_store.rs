//! A state with convenience methods for the `storage` tests.

use bytes::Bytes;

use crate::{
    command::{
        Command, KeyRange, Proposal, ProposalId, V2Command, V2Op, V2Write, V3Command,
        V3DeleteRange, V3Op, V3Put, V3Range,
    },
    storage::{
        apply::{Applied, ApplyOutcome},
        mvcc::{State, record::KeyRecord},
        v3::{V3Applied, V3Error, V3Outcome},
    },
    types::{LeaseId, MemberId, Revision, Term, UnixNanos},
};

/// A state to which tests apply commands.
pub struct TestStore {
    pub state: State,
}

/// Parses a range: `a` is a single key, `a..c` is a range, and `a..` is open-ended.
pub fn keys(text: &str) -> KeyRange {
    let own = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    match text.split_once("..") {
        None => KeyRange::one(own(text)),
        Some((key, "")) => KeyRange { key: own(key), range_end: Bytes::from_static(b"\0") },
        Some((key, end)) => KeyRange { key: own(key), range_end: own(end) },
    }
}

/// Returns a put without a lease.
pub fn put(key: &str, value: &str) -> V3Put {
    let (key, value) = (key.as_bytes().to_vec().into(), value.as_bytes().to_vec().into());
    V3Put { key, value, ..V3Put::default() }
}

pub fn put_on(key: &str, lease: i64) -> V3Put {
    V3Put { lease: LeaseId(lease), ..put(key, "v") }
}

/// Returns a range request at the current revision.
pub fn query(text: &str) -> V3Range {
    V3Range { keys: keys(text), ..V3Range::default() }
}

pub fn query_at(text: &str, revision: i64) -> V3Range {
    V3Range { revision, ..query(text) }
}

/// Formats keys and values as text: `a=1 b=2`.
pub fn shown<'a>(records: impl IntoIterator<Item = &'a KeyRecord>) -> String {
    let show = |record: &KeyRecord| {
        format!("{}={}", record.key().escape_ascii(), record.value().escape_ascii())
    };
    records.into_iter().map(show).collect::<Vec<_>>().join(" ")
}

impl TestStore {
    pub fn new() -> TestStore {
        TestStore { state: State::new(Vec::new()) }
    }

    pub fn apply(&mut self, command: Command) -> ApplyOutcome {
        let index = self.state.applied_index.next();
        let time = UnixNanos(1_000_000_000 * index.0);
        let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time, command };
        self.state.apply(index, Term(1), Some(&proposal))
    }

    /// Applies a v3 operation.
    pub fn v3(&mut self, op: V3Op) -> V3Applied {
        match self.apply(Command::V3(V3Command { caller: None, op })).applied {
            Applied::V3(applied) => applied,
            other => panic!("applied as {other:?}"),
        }
    }

    /// Writes a key. Returns the new revision.
    pub fn put(&mut self, key: &str, value: &str) -> Revision {
        let applied = self.v3(V3Op::Put(put(key, value)));
        assert_eq!(applied.result, Ok(V3Outcome::Put(None)));
        applied.revision
    }

    /// Writes a key with a lease.
    pub fn put_on(&mut self, key: &str, lease: i64) -> Result<V3Outcome, V3Error> {
        self.v3(V3Op::Put(put_on(key, lease))).result
    }

    /// Deletes keys and returns how many were deleted.
    pub fn delete(&mut self, text: &str) -> u64 {
        let delete = V3DeleteRange { keys: keys(text), prev_kv: false };
        match self.v3(V3Op::DeleteRange(delete)).result {
            Ok(V3Outcome::DeleteRange(deleted, _)) => deleted,
            other => panic!("deleted with {other:?}"),
        }
    }

    /// Compacts the history.
    pub fn compact(&mut self, revision: i64) -> Result<V3Outcome, V3Error> {
        self.v3(V3Op::Compact { revision }).result
    }

    /// Grants a lease of 60 seconds.
    pub fn grant(&mut self, id: i64) -> Result<V3Outcome, V3Error> {
        self.v3(V3Op::LeaseGrant { id: LeaseId(id), ttl: 60 }).result
    }

    pub fn revoke(&mut self, id: i64) -> Result<V3Outcome, V3Error> {
        self.v3(V3Op::LeaseRevoke { id: LeaseId(id) }).result
    }

    /// Sets a key through v2, with a TTL unless it is 0.
    pub fn v2_set(&mut self, path: &str, ttl: u64) {
        let ttl = Some(ttl).filter(|ttl| *ttl > 0);
        let write = V2Write { value: Bytes::from_static(b"v2"), ttl, ..V2Write::default() };
        let command =
            V2Command { path: path.as_bytes().to_vec(), op: V2Op::Set(write), caller: None };
        let applied = self.apply(Command::V2(command)).applied;
        assert!(matches!(applied, Applied::V2(Ok(_))), "{applied:?}");
    }

    /// Reads a range at a revision (0: the current one) and returns it as text.
    pub fn read(&self, text: &str, revision: i64) -> String {
        match crate::storage::v3::range(&self.state, &query_at(text, revision)) {
            Ok(outcome) => shown(&outcome.keys),
            Err(error) => error.to_string(),
        }
    }

    /// Returns the keys of a lease.
    pub fn attached(&self, id: i64) -> Vec<String> {
        let keys = self.state.keys_of_lease(LeaseId(id));
        keys.map(|key| key.escape_ascii().to_string()).collect()
    }
}
