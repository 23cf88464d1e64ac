//! The two BackupWriter threads.

use std::{io, thread, time::Duration};

use crossbeam_channel::{Receiver, RecvTimeoutError};

use super::{ArchiveLog, TakeFullBackup, full_backup::FullBackupWriter, log_archiver::LogArchiver};
use crate::{actors::background, storage::backup::BackupError, types::UnixNanos};

/// How often new log entries are collected.
const COLLECT_INTERVAL: Duration = Duration::from_millis(100);
/// How often a follower checks whether it has become the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the thread that archives the log. It uploads once per `interval`, or earlier if a file
/// fills up.
pub fn spawn_log_archiver(
    writer: LogArchiver,
    inbox: Receiver<ArchiveLog>,
    interval: Duration,
    clock: fn() -> UnixNanos,
) -> io::Result<()> {
    spawn("backup-log", move || {
        let (mut writer, mut failures) = (writer, FailureLog::default());
        let poll_interval = interval.min(COLLECT_INTERVAL);
        let mut waited = Duration::ZERO;
        loop {
            let request = match inbox.recv_timeout(poll_interval) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => {
                    waited += poll_interval;
                    None
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let is_due = match &request {
                Some(ArchiveLog { up_to, .. }) => {
                    writer.stored().is_none_or(|stored| stored.last < *up_to)
                }
                None => waited >= interval || writer.is_file_full(),
            };
            if is_due {
                waited = Duration::ZERO;
                _ = failures.record(writer.flush(clock()));
            } else {
                writer.collect(clock());
            }
            if let Some(ArchiveLog { response, .. }) = request {
                // The requester may have timed out during shutdown.
                _ = response.send(writer.stored());
            }
        }
    })
}

/// Starts the thread that takes full backups. It checks for pending work once per `interval`.
pub fn spawn_full_backups(
    writer: FullBackupWriter,
    inbox: Receiver<TakeFullBackup>,
    interval: Duration,
    clock: fn() -> UnixNanos,
) -> io::Result<()> {
    spawn("backup-copies", move || {
        let (mut writer, mut failures) = (writer, FailureLog::default());
        let mut is_follower = true;
        loop {
            let delay = if is_follower {
                interval.min(LEADER_POLL_INTERVAL)
            } else {
                writer.delay(interval)
            };
            match inbox.recv_timeout(delay) {
                Err(RecvTimeoutError::Timeout) => {
                    is_follower = matches!(failures.record(writer.step(clock, false)), Ok(None));
                }
                Ok(TakeFullBackup(response)) => {
                    let backup = failures.record(writer.step(clock, true));
                    let name = backup.and_then(|name| name.ok_or(BackupError::NotLeader));
                    _ = response.send(name.map(|name| name.to_string()));
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    })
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
    fn record<T>(&mut self, result: Result<T, BackupError>) -> Result<T, BackupError> {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        match &result {
            Ok(_) if had_failed => tracing::info!("backup recovered"),
            // The log archiver's thread logs the cause of `LogNotArchived`.
            Ok(_) | Err(BackupError::LogNotArchived) => {}
            Err(error) if !had_failed => {
                tracing::error!(%error, "backup failed; retrying");
            }
            Err(_) => {}
        }
        result
    }
}
