//! What a named watcher says about the state that it has last received.

use callboard_common::named_watchers::{
    InvalidWatcherName, LockState, parse_watcher_name, shortened_reason,
};
use tokio::time::Instant;

use crate::service::load::{clients::ClientKey, slow_log::LineLimit};

/// The statement in one request of a named watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    pub name: String,
    /// Why the watcher keeps an earlier state. `None` if it has applied the state.
    pub rejection: Option<String>,
    /// Whether the request names a state. Otherwise it only shows that the watcher exists.
    pub has_state: bool,
    /// `None` for a poll, and for a command of 0.8.0.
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

/// The parameters `watcher` and `rejected` are invalid.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum InvalidConfirmation {
    #[error(transparent)]
    Name(#[from] InvalidWatcherName),
    #[error("parameter rejected requires the parameter watcher")]
    Unnamed,
}

impl Confirmation {
    /// Parses the parameters `watcher` and `rejected`. Returns `None` if the request has neither.
    pub fn parse(
        watcher: Option<&str>,
        rejected: Option<&str>,
        has_state: bool,
    ) -> Result<Option<Box<Confirmation>>, InvalidConfirmation> {
        let Some(name) = watcher else {
            return rejected.map_or(Ok(None), |_| Err(InvalidConfirmation::Unnamed));
        };
        let (name, rejection) = (parse_watcher_name(name)?, rejected.map(shortened_reason));
        Ok(Some(Box::new(Confirmation { name, rejection, has_state, process: None })))
    }

    /// Returns why the process exits, if this is its last call.
    pub fn exit(&self) -> Option<ProcessExit> {
        self.process.as_ref()?.exit
    }

    /// Logs the rejection, if it is one.
    pub fn log(&self, client: &ClientKey, limit: &LineLimit) {
        let Some(reason) = self.rejection.as_ref().filter(|_| self.exit().is_none()) else {
            return;
        };
        let Some(unlogged) = limit.admit("rejection", Instant::now()) else { return };
        let text = |text: &str| (!text.is_empty()).then(|| text.escape_debug().to_string());
        tracing::warn!(
            watcher = text(&self.name),
            user = text(&client.user),
            client = client.name().address,
            reason = text(reason),
            unlogged,
            "a watcher rejects a change"
        );
    }

    /// Returns the size of its text.
    pub fn bytes(&self) -> usize {
        let pending = self.process.as_ref().and_then(|process| process.pending_reason.as_ref());
        self.name.len() + self.rejection.iter().chain(pending).map(String::len).sum::<usize>()
    }
}
