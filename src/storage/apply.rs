//! Applies a log entry to the state.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::{
    command::{Command, MemberChange, Proposal, V2Command},
    storage::{
        current_entry::CurrentEntry,
        mvcc::{CompactError, LeaseChange, MemberError, State, record::RevisionRecord},
        v2_tree::{self, V2StoreError, permissions},
        v3::{self, RangeResults, V3Applied, V3ApplyOutcome, V3Outcome},
    },
    types::{ClusterVersion, Index, Revision, Term},
};

/// The result of a command, for its proposer.
#[derive(Clone, Debug, PartialEq)]
pub enum Applied {
    /// A v2 write: the new revision, or the error.
    V2(Result<Arc<RevisionRecord>, V2StoreError>),
    /// A v2 write that was denied because the caller lacks a permission.
    V2Denied,
    /// Leases have expired. Contains the number that still existed.
    Expired(usize),
    /// History was compacted up to this revision.
    Compacted(Result<Revision, CompactError>),
    /// A member has published its name and client URLs. Also the result of an entry without a
    /// command, and of raising the cluster version.
    Published,
    /// The result of a membership change.
    Members(Result<(), MemberError>),
    /// An alarm was raised or cleared.
    Alarm {
        /// True if the response must list the alarm: it is active, or it was active and has just
        /// been cleared.
        is_reported: bool,
    },
    /// The members must compute a hash of the current state.
    Checkpoint,
    /// A v3 write: the outcome, or the error.
    V3(V3Applied),
}

/// All effects of one entry.
#[derive(Debug)]
pub struct ApplyOutcome {
    /// The result for the proposer.
    pub applied: Applied,
    /// The new revisions, for watchers: at most one, plus one for each lease that ended.
    pub records: SmallVec<Arc<RevisionRecord>, 1>,
    /// The changed leases, for the leader's timers.
    pub leases: SmallVec<LeaseChange, 2>,
}

impl ApplyOutcome {
    /// Takes the revisions and leases of a v3 command, and returns its result.
    fn add(&mut self, outcome: V3ApplyOutcome) -> Applied {
        self.records = outcome.records;
        self.leases = outcome.leases;
        Applied::V3(outcome.applied)
    }
}

impl State {
    /// Applies the entry at `index`. `proposal` is `None` for entries without a command, such as a
    /// new leader's first entry.
    pub fn apply(&mut self, index: Index, term: Term, proposal: Option<&Proposal>) -> ApplyOutcome {
        self.apply_with(index, term, proposal, RangeResults::Build)
    }

    /// Applies an entry for which no caller waits. Skips the ranges of a transaction.
    pub fn replay(
        &mut self,
        index: Index,
        term: Term,
        proposal: Option<&Proposal>,
    ) -> ApplyOutcome {
        self.apply_with(index, term, proposal, RangeResults::Skip)
    }

    fn apply_with(
        &mut self,
        index: Index,
        term: Term,
        proposal: Option<&Proposal>,
        results: RangeResults,
    ) -> ApplyOutcome {
        let _current = CurrentEntry::enter(index, term, self.revision, proposal);
        assert!(index == self.applied_index.next(), "entry {index} after {}", self.applied_index);
        self.applied_index = index;
        self.applied_term = term;
        let mut outcome = ApplyOutcome {
            applied: Applied::Published,
            records: SmallVec::new(),
            leases: SmallVec::new(),
        };
        let Some(Proposal { time, command, .. }) = proposal else { return outcome };
        let dirs_before = self.directories_if_tracking();
        outcome.applied = match command {
            Command::V2(V2Command { path, op, caller: Some(caller) })
                if !permissions::is_authorized(self, caller, |permissions| {
                    permissions::may_write(self, permissions, path, op)
                }) =>
            {
                Applied::V2Denied
            }
            Command::V2(command) => {
                let mut writer = v2_tree::write::V2WriteTxn::new(self, *time);
                let result = writer.apply(command);
                outcome.leases = writer.leases;
                outcome.records.extend(result.iter().cloned());
                Applied::V2(result)
            }
            Command::Expire { leases } => {
                let mut writer = v2_tree::write::V2WriteTxn::new(self, *time);
                outcome.records.extend(leases.iter().filter_map(|&id| writer.expire(id)));
                outcome.leases = writer.leases;
                Applied::Expired(outcome.records.len())
            }
            Command::Compact { revision } => Applied::Compacted(self.compact(*revision)),
            Command::PublishMember { id, name, client_urls } => {
                Arc::make_mut(&mut self.membership).publish(*id, name, client_urls);
                Applied::Published
            }
            Command::Members(change) => {
                let applied = Arc::make_mut(&mut self.membership).apply(change);
                if let (Ok(()), MemberChange::Remove { id }) = (applied, change) {
                    Arc::make_mut(&mut self.alarms).retain(|(member, _)| member != id);
                }
                Applied::Members(applied)
            }
            Command::RaiseClusterVersion
            | Command::RaiseClusterVersionV0_10
            | Command::RaiseClusterVersionV0_11 => {
                let version = match command {
                    Command::RaiseClusterVersion => ClusterVersion::V0_5,
                    Command::RaiseClusterVersionV0_10 => ClusterVersion::V0_10,
                    _ => ClusterVersion::V0_11,
                };
                let removed = self.raise_cluster_version(version);
                outcome.leases.extend(removed.into_iter().map(LeaseChange::Revoked));
                Applied::Published
            }
            Command::RevokeToken { .. } => {
                Applied::V3(V3Applied { revision: self.revision, result: Ok(V3Outcome::Done) })
            }
            Command::Checkpoint => Applied::Checkpoint,
            Command::Alarm { member, kind, raised } => {
                let alarms = Arc::make_mut(&mut self.alarms);
                let may_raise = *raised && !self.membership.removed().contains(member);
                let is_reported = if may_raise {
                    alarms.insert((*member, *kind));
                    true
                } else {
                    alarms.remove(&(*member, *kind))
                };
                Applied::Alarm { is_reported }
            }
            Command::V3(command) => {
                outcome.add(v3::apply_with(self, term, *time, command, results))
            }
            Command::Trial(command) => outcome.add(v3::apply_trial(self, term, *time, command)),
            Command::RaiseRevision { caller, revision } => {
                Applied::V3(v3::raise_revision(self, caller.as_ref(), *revision))
            }
            Command::DiscardFromLargest { caller } => {
                Applied::V3(v3::discard_from_largest(self, caller.as_ref()))
            }
            Command::Track { caller, change } => {
                Applied::V3(v3::track(self, caller.as_ref(), *time, change))
            }
        };
        if self.trials().open().len() > 0 && !matches!(command, Command::Trial(_)) {
            outcome.records.iter().for_each(|record| self.update_trials(record));
        }
        if let Some(dirs_before) = dirs_before {
            for record in &outcome.records {
                self.keep_changes(record, command.user(), &dirs_before);
            }
        }
        outcome
    }
}
