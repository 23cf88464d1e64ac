//! The inputs and effects of an instance's engine. `C` is what the keys produce: the variables of a
//! program, or the text of a file.

use std::time::Duration;

use bytes::Bytes;
use callboard_client::rpc::api::{callboardpb::ConfirmRequest, etcdserverpb::RangeRequest};
use serde::{Deserialize, Serialize};

pub use crate::keys::version::KeysVersion;

/// The pause between two health checks after the first has passed.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the user has asked for.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// `--watcher`. Without a name, the instance neither reports nor goes back to earlier values.
    pub name: Option<String>,
    /// The name of the rolling lock, if the instances take turns.
    pub lock: Option<String>,
    /// How long the target must be ready before the instance confirms the keys.
    pub min_uptime: Duration,
    /// How long the target may take to become ready. `None` if it has no health check.
    pub ready_timeout: Option<Duration>,
    /// Whether each write of a key is applied, even if the keys produce the same as before.
    pub applies_rewrites: bool,
}

/// The keys at one revision.
#[derive(Clone, Debug)]
pub struct KeyState<C> {
    pub revision: i64,
    pub version: KeysVersion,
    /// The ranges that were read. Empty if the keys come from the cache, whose revision may be from before
    /// a restore.
    pub ranges: Vec<RangeRequest>,
    /// What the keys produce, or why they are unusable.
    pub content: Result<C, Unusable>,
}

/// Why some keys produce nothing, in words for the report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unusable(pub String);

/// What an instance knows when it starts.
#[derive(Debug)]
pub struct Startup<C> {
    pub keys: KeyState<C>,
    /// What its cache has from the last keys that it has accepted, or else what the keys produce at
    /// their [`Baseline`].
    pub cached: Option<C>,
    /// What the target still has from an earlier run.
    pub installed: Option<C>,
    /// The attempts under its rolling lock.
    pub attempts: Vec<StoredAttempt>,
}

/// An instance's try of a state of its keys. It is stored under the rolling lock until the instance has
/// confirmed that state, and so outlives the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub watcher: String,
    #[serde(rename = "rejected")]
    pub is_rejected: bool,
    /// A revision at which the keys had `version`.
    pub revision: i64,
    pub version: KeysVersion,
    /// A digest of the ranges of the keys. Versions of different ranges cannot be compared.
    pub ranges: String,
    /// The create revision of the instance's key in the queue. 0 in a rejection.
    pub ticket: i64,
    /// The revision just before the first change that the instance has not confirmed. `None` if it
    /// knows none, and from release 0.10.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<i64>,
}

/// Where a starting instance finds confirmed values, while nobody has confirmed the current ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Baseline {
    pub revision: i64,
    /// The [`Attempt::ranges`] of the keys.
    pub ranges: String,
    /// The rejection because of which the instance must not start with the current values.
    pub rejection: Option<StoredAttempt>,
}

/// An attempt as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredAttempt {
    pub key: Bytes,
    pub mod_revision: i64,
    pub attempt: Attempt,
}

/// Where an instance stands in the queue of its rolling lock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Position {
    #[default]
    Outside,
    /// It waits for the key with this name, which is empty until it is known.
    Waiting(String),
    Holding(Turn),
}

/// What a holder of the lock has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Turn {
    /// The create revision of its key, and those of the keys ahead of it.
    pub ticket: i64,
    pub tickets_ahead: Vec<i64>,
    /// The attempts, which were read after the queue, at `revision`.
    pub attempts: Vec<StoredAttempt>,
    pub revision: i64,
}

/// What the program or the file has made of the last order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The order has changed nothing. It may succeed if it is repeated after the delay.
    Refused { reason: String, retry_delay: Duration },
    /// It has the content, but does not work yet or any more. The reason may be empty.
    Unready(String),
    /// It works. With a health check, this is reported each time that the check passes.
    Ready,
    /// It has the content, and has given up hope that it works. It may become ready nevertheless.
    Failing(String),
    /// Someone else has changed the file.
    Edited(String),
    /// The program has exited, and `Ended` follows with the reason.
    Exiting,
    /// The program has exited by itself, or could not be started.
    Ended(String),
    /// The program has failed after a signal that was meant for it.
    Crashed(String),
    /// The command has been told to exit.
    Stopping,
}

/// Something that has happened.
#[derive(Debug)]
pub enum Input<C> {
    /// The keys may have changed. `revision` is that of an event, or `None` after an interruption, in
    /// which the cluster may have been restored.
    Changed {
        revision: Option<i64>,
    },
    /// The result of [`Effect::Read`].
    Read(KeyState<C>),
    Target(Condition),
    /// The result of [`Effect::ReadAttempts`].
    Attempts(Vec<StoredAttempt>),
    /// The position in the queue, and the name of the instance's key there.
    Moved {
        position: Position,
        key: String,
    },
    /// The lease of that key lasts at least until this time.
    LeaseRenewed(Duration),
    /// Why the instance cannot use the lock, or `None` if it can again.
    LockProblem(Option<String>),
    /// The last [`Effect::Record`] has been carried out.
    Recorded,
    /// The target is gone, and the command is about to exit.
    Exited,
    /// The time of [`Engine::deadline`](super::Engine::deadline) has come.
    Tick,
}

/// What the target must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order<C> {
    /// Restart the program with these variables, or write this text. The next [`Condition`] is about this
    /// order, and no other follows before it.
    Apply {
        content: C,
        version: KeysVersion,
        /// Why the instance goes back to earlier values, if it does.
        fallback: Option<String>,
    },
    /// End the command with the result of the last order.
    Exit,
}

/// An action for the driver. Each replaces an earlier one of its kind that has not been carried out.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect<C> {
    /// Read the keys, from a stale member only if it has reached this revision, and watch them.
    Read {
        revision_min: i64,
    },
    Order(Order<C>),
    /// Write the keys of this revision to the cache.
    Accept(i64),
    /// Repeat this report, with the name and the process, until there is another.
    Report(ConfirmRequest),
    /// Join the queue of the lock and stay in it, or leave it.
    Queue(bool),
    /// Store the instance's attempt, or delete it. One with a ticket requires that the key in the queue
    /// still exists.
    Record(Option<Attempt>),
    /// Read all attempts. Nothing needs to follow if that fails.
    ReadAttempts,
    /// Delete the attempts of other instances, unless they have been written again.
    Remove(Vec<StoredAttempt>),
}
