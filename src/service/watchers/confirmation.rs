//! What a named watcher says about the state that it has last received.

use callboard_common::named_watchers::{
    InvalidWatcherName, LockState, QueuePlace, parse_watcher_name, shortened_reason,
};
use tokio::time::Instant;

use crate::{
    service::load::{clients::ClientKey, slow_log::LineLimit},
    types::Revision,
};

/// The statement in one request of a named watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    pub name: String,
    /// Why the watcher keeps an earlier state. `None` if it has applied the state.
    pub rejection: Option<String>,
    /// Whether the request names a state. Otherwise it only shows that the watcher exists.
    pub has_state: bool,
    /// Whether a long-poll client says that it exits.
    pub is_stop: bool,
    /// `None` for a poll.
    pub process: Option<ProcessStatus>,
}

/// What a `Confirm` call says about the process that has sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessStatus {
    pub id: u64,
    /// Increases with each call of the process.
    pub sequence: u64,
    /// Whether it is acting on a later change.
    pub is_busy: bool,
    pub pending_reason: Option<String>,
    pub lock: Option<LockState>,
    pub queue: Option<Box<QueuePlace>>,
    /// Whether its health check fails after the confirmation. The rejection says how.
    pub is_unhealthy: bool,
    /// How often it has become unhealthy.
    pub failed_checks: u64,
    /// `Some` in its last call.
    pub exit: Option<ProcessExit>,
}

/// Why the process of a named watcher exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    /// It was told to.
    Stopped,
    /// Its program has failed after the confirmation. The rejection says how.
    Crashed,
}

/// The parameters `watcher`, `rejected` and `stopped` are invalid.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum InvalidConfirmation {
    #[error(transparent)]
    Name(#[from] InvalidWatcherName),
    #[error("parameters rejected and stopped require the parameter watcher")]
    Unnamed,
}

impl Confirmation {
    /// Parses the parameters `watcher`, `rejected` and `stopped`. Returns `None` if the request has none.
    pub fn parse(
        watcher: Option<&str>,
        rejected: Option<&str>,
        is_stop: bool,
        has_state: bool,
    ) -> Result<Option<Box<Confirmation>>, InvalidConfirmation> {
        let Some(name) = watcher else {
            let is_unnamed = rejected.is_some() || is_stop;
            return if is_unnamed { Err(InvalidConfirmation::Unnamed) } else { Ok(None) };
        };
        let (name, rejection) = (parse_watcher_name(name)?, rejected.map(shortened_reason));
        let has_state = has_state && !is_stop;
        Ok(Some(Box::new(Confirmation { name, rejection, has_state, is_stop, process: None })))
    }

    /// Returns why the watcher exits, if this is its last request.
    pub fn exit(&self) -> Option<ProcessExit> {
        if self.is_stop { Some(ProcessExit::Stopped) } else { self.process.as_ref()?.exit }
    }

    /// Whether the rejection is a failure after the watcher had confirmed the state.
    pub fn has_failed_later(&self) -> bool {
        self.exit() == Some(ProcessExit::Crashed)
            || self.process.as_ref().is_some_and(|process| process.is_unhealthy)
    }

    /// Logs the rejection of the state at `revision`, if it is one. The reason is omitted, because it can
    /// quote values.
    pub fn log(&self, client: &ClientKey, revision: Option<Revision>, limit: &LineLimit) {
        if self.rejection.is_none() || self.exit().is_some() {
            return;
        }
        let Some(unlogged) = limit.admit("rejection", Instant::now()) else { return };
        let text = |text: &str| (!text.is_empty()).then(|| text.escape_debug().to_string());
        tracing::warn!(
            watcher = text(&self.name),
            user = text(&client.user),
            client = client.name().address,
            revision = revision.map(|revision| revision.0),
            unlogged,
            "a watcher rejects a change"
        );
    }

    /// Returns the size of its text.
    pub fn bytes(&self) -> usize {
        let pending = self.process.as_ref().and_then(|process| process.pending_reason.as_ref());
        let queue = self.process.iter().filter_map(|process| process.queue.as_deref());
        let places = queue.flat_map(|place| [&place.lock, &place.key, &place.ahead]);
        let texts = self.rejection.iter().chain(pending).chain(places);
        self.name.len() + texts.map(String::len).sum::<usize>()
    }
}
