//! The two BackupWriter threads.

use std::{io, thread, time::Duration};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::{
    StoreCopy,
    changes::{ChangeWriter, StoredLog},
    copies::CopyWriter,
};
use crate::{
    actors::background,
    storage::backup::{BackupError, FileName},
    types::{Index, UnixNanos},
};

/// How often new log entries are collected.
const COLLECT_INTERVAL: Duration = Duration::from_millis(100);

/// Asks for the log up to an entry. It is stored unless it is already.
#[derive(Debug)]
pub struct StoreLog {
    /// The last entry.
    pub up_to: Index,
    /// Receives what is stored. `None` while this member does not lead.
    pub response: Sender<Option<StoredLog>>,
}

/// Starts the thread that archives the log. It uploads once per `interval`, or earlier if a file
/// fills up.
pub fn spawn_changes(
    writer: ChangeWriter,
    inbox: Receiver<StoreLog>,
    interval: Duration,
    clock: fn() -> UnixNanos,
) -> io::Result<()> {
    spawn("backup-log", move || {
        let (mut writer, mut failures) = (writer, FailureLog::default());
        let pause = interval.min(COLLECT_INTERVAL);
        let mut waited = Duration::ZERO;
        loop {
            let request = match inbox.recv_timeout(pause) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => {
                    waited += pause;
                    None
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let is_due = match &request {
                Some(StoreLog { up_to, .. }) => {
                    writer.stored().is_none_or(|stored| stored.last < *up_to)
                }
                None => waited >= interval || writer.is_file_full(),
            };
            if is_due {
                waited = Duration::ZERO;
                _ = failures.note(writer.store(clock()));
            } else {
                writer.collect(clock());
            }
            if let Some(StoreLog { response, .. }) = request {
                // The requester may have timed out during shutdown.
                _ = response.send(writer.stored());
            }
        }
    })
}

/// Starts the thread that takes full backups. It checks for pending work once per `interval`.
pub fn spawn_copies(
    writer: CopyWriter,
    inbox: Receiver<StoreCopy>,
    interval: Duration,
    clock: fn() -> UnixNanos,
) -> io::Result<()> {
    spawn("backup-copies", move || {
        let (mut writer, mut failures) = (writer, FailureLog::default());
        loop {
            match inbox.recv_timeout(writer.pause(interval)) {
                Err(RecvTimeoutError::Timeout) => _ = failures.note(writer.step(clock, false)),
                Ok(StoreCopy(response)) => {
                    let copy = failures.note(writer.step(clock, true));
                    _ = response.send(copy.and_then(named));
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    })
}

fn named(copy: Option<FileName>) -> Result<String, String> {
    let copy = copy.ok_or("this member does not lead; ask the leader")?;
    Ok(copy.to_string())
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        background::lower_priority();
        run();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

/// Logs the first error in a series of failures, and the recovery.
#[derive(Default)]
struct FailureLog {
    has_failed: bool,
}

impl FailureLog {
    fn note<T>(&mut self, result: Result<T, BackupError>) -> Result<T, String> {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        match &result {
            Ok(_) if had_failed => tracing::info!("backup recovered"),
            // The log archiver's thread logs the cause of `LogNotArchived`.
            Ok(_) | Err(BackupError::LogNotStored) => {}
            Err(error) if !had_failed => {
                tracing::error!(%error, "backup failed; retrying");
            }
            Err(_) => {}
        }
        result.map_err(|error| error.to_string())
    }
}
