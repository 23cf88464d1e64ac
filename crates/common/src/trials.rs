//! What members and commands share about trials, in which the cluster holds a deployment until its
//! job has a verdict.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How long a trial stays open after its last renewal, or after an election.
pub const TRIAL_TIME: Duration = Duration::from_secs(15);

/// An open trial, as `/watchers` lists it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OpenTrial {
    /// The first revision that has all of its values.
    pub revision: u64,
    /// The user of its job. Empty if there is none.
    pub user: String,
    pub age_seconds: f64,
    /// The number of its keys among the requested ones.
    pub keys: usize,
    /// The first of those keys, percent-encoded. Empty if the trial has no keys.
    pub first_key: String,
}
