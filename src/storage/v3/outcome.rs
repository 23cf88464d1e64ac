//! The results of v3 commands.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{RangeOutcome, V3Error};
use crate::{
    storage::mvcc::{
        LeaseChange,
        auth::V2AuthOutcome,
        record::{KeyRecord, RevisionRecord},
        trials::TrialStatus,
    },
    types::Revision,
};

/// The result of a v3 write.
#[derive(Clone, Debug, PartialEq)]
pub struct V3Applied {
    /// The revision after the write, for the response header.
    pub revision: Revision,
    /// The outcome, or the reason for the failure.
    pub result: Result<V3Outcome, V3Error>,
}

/// The outcome of a successful v3 write.
#[derive(Clone, Debug, PartialEq)]
pub enum V3Outcome {
    /// The previous version of the key, if requested.
    Put(Option<KeyRecord>),
    /// The number of deleted keys, and the keys themselves if requested.
    DeleteRange(u64, Vec<KeyRecord>),
    Txn(TxnOutcome),
    /// A transaction was applied, and no caller waits for its results.
    TxnWithoutResults {
        /// True if all conditions were met.
        succeeded: bool,
    },
    /// The outcome of a v2 request that changed users or roles.
    V2Auth(V2AuthOutcome),
    /// The revision before it was raised.
    RaisedFrom(Revision),
    /// The number of kept versions that were discarded.
    Discarded(usize),
    /// What has become of a trial. `None` if there is no such trial.
    Trial(Option<TrialStatus>),
    /// The command has no further result.
    Done,
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct TxnOutcome {
    /// True if all conditions were met.
    pub succeeded: bool,
    /// One outcome for each operation of the chosen branch.
    pub responses: Vec<OpOutcome>,
}

/// The outcome of an operation in a transaction, with the revision for its header.
#[derive(Clone, Debug, PartialEq)]
pub enum OpOutcome {
    /// The keys that were read.
    Range(RangeOutcome),
    /// The previous version of the key, if requested.
    Put(Revision, Option<KeyRecord>),
    /// The number of deleted keys, and the keys themselves if requested.
    DeleteRange(Revision, u64, Vec<KeyRecord>),
    /// The outcome of a nested transaction.
    Txn(TxnOutcome),
}

/// All effects of a v3 command.
#[derive(Debug)]
pub struct V3ApplyOutcome {
    /// The result for the proposer.
    pub applied: V3Applied,
    /// The new revisions: at most one, plus one for each lease that ended.
    pub records: SmallVec<Arc<RevisionRecord>, 1>,
    /// Leases that were granted or revoked.
    pub leases: SmallVec<LeaseChange, 2>,
}
