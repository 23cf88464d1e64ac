//! The commands of trials, in which the cluster holds a deployment until its job has a verdict. See
//! docs/internals/deployments.md.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{AuthInfo, V3Put};
use crate::types::{Revision, Term, TrialId};

/// A change to a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialCommand {
    /// The user that made the request. `None` if authentication is disabled, and for an expiry.
    pub caller: Option<AuthInfo>,
    pub id: TrialId,
    pub op: TrialOp,
}

/// The operations on a trial. All of them may be repeated.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TrialOp {
    Open(TrialChange),
    /// Moves the deadline, which only the leader knows.
    Renew,
    /// Ends the trial, and keeps its values.
    Accept,
    /// Ends the trial, and restores the previous values.
    Revert,
    /// Like `Revert`, if the trial still has this many renewals and the entry has this term.
    Expire {
        renewals: u64,
        term: Term,
    },
}

/// What a deployment writes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TrialChange {
    /// The changes to distinct keys.
    pub writes: Vec<TrialWrite>,
    /// The open trials that this one replaces.
    pub replaces: Vec<TrialId>,
    /// The keys of those trials that keep their values. Their other keys are restored.
    pub kept_keys: Vec<Bytes>,
    /// Whether the trial is accepted immediately, and so only replaces others.
    pub is_final: bool,
    /// The proposer's limits on the keys of the revert, and on their size with the previous values.
    pub keys_max: u64,
    pub bytes_max: u64,
}

/// The change to one key, which requires that the key has a mod revision.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialWrite {
    /// The key, and its value and lease unless it is deleted.
    pub put: V3Put,
    pub is_deletion: bool,
    /// 0 if the key must not exist.
    pub mod_revision: Revision,
}
