//! All members have the same state after the same entry, and the same users and roles.

use callboard::storage::mvcc::{State, codec};

use super::Invariant;
use crate::world::World;

/// Every so many entries the whole states are compared, otherwise a few numbers and the users.
const WHOLE_STATE_ENTRIES: u64 = 64;

impl World {
    pub fn compare_state(&mut self, m: usize, state: &State) {
        let index = state.applied_index;
        let Some(expected) = self.ledger.state_at(index) else { return };
        let numbers = |state: &State| {
            let (keys, leases) = (state.key_count(), state.leases().count());
            (state.applied_term, state.revision, state.compacted, keys, leases)
        };
        if state.auth() != expected.auth() {
            let what = format!(
                "after entry {index} member {} decides by {:?} where {:?} is right",
                m + 1,
                state.auth(),
                expected.auth()
            );
            return self.check(Err(Invariant::PermissionsAgree.broken(what)));
        }
        let (own, expected) = (numbers(state), numbers(expected));
        self.trace.note(&[index.0, state.revision.0]);
        if own != expected {
            let what = format!(
                "after entry {index} member {} has (term, revision, compacted, keys, leases) {own:?} \
                 where {expected:?} is right",
                m + 1
            );
            return self.check(Err(Invariant::StateMachineSafety.broken(what)));
        }
        if index.0.is_multiple_of(WHOLE_STATE_ENTRIES) || self.ending {
            self.compare_digest(m, state);
        }
    }

    pub fn compare_digest(&mut self, m: usize, state: &State) {
        let index = state.applied_index;
        let own = codec::digest(state);
        if let Some(expected) = self.ledger.digest_at(index)
            && expected != own
        {
            let what = format!(
                "after entry {index} member {} has digest {own:x}, not {expected:x}",
                m + 1
            );
            self.check(Err(Invariant::StateMachineSafety.broken(what)));
        }
    }
}
