//! A linearizable read sees all writes that were acknowledged before it began. A serializable read
//! sees some past state, and never an older one than before on the same member.

use callboard::command::{KeyRange, V3Range};
use callboard::storage::mvcc::{State, record::KeyRecord};
use callboard::storage::v3::{self, V3Error};
use callboard::types::{Index, Revision};

use super::{Invariant, Violation};
use crate::clients::Op;
use crate::ledger::Ledger;

/// The result of a read.
#[derive(Clone, Debug, PartialEq)]
pub struct Seen {
    pub revision: Revision,
    pub keys: Vec<KeyRecord>,
}

/// Reads a key as the v2 API does.
pub fn key(state: &State, key: &str) -> Seen {
    Seen {
        revision: state.revision,
        keys: state.key(key.as_bytes()).into_iter().cloned().collect(),
    }
}

/// Reads a range as the v3 API does. Revision 0 is the current one.
pub fn range(state: &State, keys: &KeyRange, revision: i64) -> Result<Seen, V3Error> {
    let query = V3Range { keys: keys.clone(), revision, ..V3Range::default() };
    let answer = v3::range(state, &query)?;
    Ok(Seen { revision: answer.revision, keys: answer.keys })
}

/// Checks that a read agrees with the state after `applied`, as of `revision`. Revision 0 is the
/// current one.
pub fn is_past(
    ledger: &Ledger,
    keys: &KeyRange,
    revision: i64,
    applied: Index,
    seen: &Result<Seen, V3Error>,
) -> Result<(), Violation> {
    let Some(state) = ledger.state_at(applied) else { return Ok(()) };
    let at = if revision <= 0 { state.revision } else { Revision(revision as u64) };
    let expected = if at < state.compacted {
        Err(V3Error::Compacted)
    } else if at > state.revision {
        Err(V3Error::FutureRevision)
    } else {
        Ok(Seen { revision: state.revision, keys: ledger.keys_at(keys, at) })
    };
    if expected == *seen {
        return Ok(());
    }
    Err(Invariant::ReadsAreFresh.broken(format!(
        "a read of {keys:?} at revision {at} after entry {applied} sees {seen:?}, not {expected:?}"
    )))
}

/// Checks that a read sees all that was acknowledged before it began.
pub fn is_fresh(op: &Op, applied: Index, at_least: u64) -> Result<(), Violation> {
    if applied.0 >= op.floor && applied.0 >= at_least {
        return Ok(());
    }
    Err(Invariant::ReadsAreFresh.broken(format!(
        "a read at member {} sees the state after entry {applied}; entry {} was acknowledged before it \
         began, and its read index is {at_least}",
        op.m + 1,
        op.floor
    )))
}
