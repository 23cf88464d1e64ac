//! Feeds the freshness engine, runs its probes, and publishes its result.

use super::{RaftDriver, RaftOutput};
use crate::{
    actors::raft_node::engine::{RaftInput, ReadId},
    freshness::{Freshness, FreshnessEffect, FreshnessInput},
    published::Unavailable,
    types::{Index, Moment},
};

impl RaftDriver {
    /// Returns what was last published about the age of the data.
    pub fn freshness(&self) -> Freshness {
        self.config.freshness.freshness()
    }

    /// Handles an input within the turn.
    pub(super) fn update_freshness(&mut self, input: FreshnessInput, output: &impl RaftOutput) {
        let now = Moment { wall: output.wall_clock(), steady: output.steady_clock() };
        if let Some(FreshnessEffect::Probe) = self.config.freshness.handle(now, input) {
            let id = ReadId(self.next_read);
            self.next_read += 1;
            self.probe = Some(id);
            self.engine.handle(RaftInput::Read { id });
        }
        self.config.published.freshness.set(self.freshness());
    }

    /// Reports the probe if it is among these reads. `index` is `None` if they have failed.
    pub(super) fn end_probe(
        &mut self,
        reads: &[ReadId],
        index: Option<Index>,
        output: &impl RaftOutput,
    ) {
        if self.probe.take_if(|probe| reads.contains(probe)).is_some() {
            // An index in another history says nothing about this member's data.
            let index =
                index.filter(|_| self.engine.obstacle() != Some(Unavailable::ContradictsLeader));
            let input = index.map_or(FreshnessInput::ProbeFailed, FreshnessInput::Confirmed);
            self.update_freshness(input, output);
        }
    }
}
