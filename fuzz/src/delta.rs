//! Fuzzes the changes that a member fetches from a peer during an adoption.

use callboard::{
    command::{Command, KeyRange, Proposal, ProposalId, V3Command, V3DeleteRange, V3Op, V3Put},
    storage::mvcc::{State, codec},
    types::{LeaseId, MemberId, Revision, Term, UnixNanos},
};

/// Returns the state after the first `count` changes.
fn state(count: usize) -> State {
    let put = |key: &'static str, lease| {
        V3Op::Put(V3Put { key: key.into(), lease: LeaseId(lease), ..V3Put::default() })
    };
    let keys = KeyRange::one("a");
    let delete = V3Op::DeleteRange(V3DeleteRange { keys, prev_kv: false });
    let ops = [put("a", 0), V3Op::LeaseGrant { id: LeaseId(7), ttl: 60 }, put("b", 7), delete];
    let mut state = State::bootstrap(Vec::new());
    for op in ops.into_iter().take(count) {
        let command = Command::V3(V3Command { caller: None, op });
        let (id, member, time) = (ProposalId(0), MemberId(1), UnixNanos(0));
        let proposal = Proposal { id, member, time, command };
        state.apply(state.applied_index.next(), Term(1), Some(&proposal));
    }
    state
}

/// Any state that a page leads to must be one that can be hashed.
pub fn run(page: &[u8]) {
    let mut state = state(1);
    if codec::apply_delta(&mut state, page).is_ok() {
        codec::digest(&state);
        codec::keys_hash(&state, true);
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    [2, 4].map(|count| codec::encode_delta(&state(count), Revision(2)).unwrap()).into()
}
