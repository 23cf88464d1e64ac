//! Turns the remaining TTLs of leases into the checkpoints of a leadership transfer.

use std::collections::BTreeSet;

use raft::eraftpb::{Entry, EntryType};

use super::{RaftDriver, RaftOutput};
use crate::{
    actors::{
        raft_node::engine::{RaftInput, Transfer},
        store::{RemainingTtls, v3_lessor::CHECKPOINTS_MAX},
    },
    command::{Command, Proposal, V3Command, V3Op},
    types::LeaseId,
};

impl RaftDriver {
    /// Continues a transfer once the Store has reported the remaining TTLs.
    pub fn hand_over(
        &mut self,
        transfer: Transfer,
        RemainingTtls { applied, mut leases }: RemainingTtls,
        output: &mut impl RaftOutput,
    ) {
        // The Store has not seen the later entries. One may grant a new lease under the same ID,
        // which must not inherit the old one's remaining time.
        let granted = self.engine.entries_after(applied).map(|entries| granted_leases(&entries));
        leases.retain(|(id, _)| granted.as_ref().is_some_and(|granted| !granted.contains(id)));
        let time = output.wall_clock();
        let checkpoints = leases.chunks(CHECKPOINTS_MAX).map(|leases| {
            let op = V3Op::LeaseCheckpoint { leases: leases.to_vec(), term: transfer.term };
            self.next_proposal(Command::V3(V3Command { caller: None, op }), time).1
        });
        let checkpoints = checkpoints.collect();
        self.handle(RaftInput::HandOver { transfer, checkpoints }, output);
    }
}

fn granted_leases(entries: &[Entry]) -> BTreeSet<LeaseId> {
    let normal = entries.iter().filter(|entry| entry.get_entry_type() == EntryType::EntryNormal);
    let granted = normal.filter_map(|entry| match Proposal::decode(&entry.data).ok()?.command {
        Command::V3(V3Command { op: V3Op::LeaseGrant { id, .. }, .. }) => Some(id),
        _ => None,
    });
    granted.collect()
}
