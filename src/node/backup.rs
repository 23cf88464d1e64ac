//! Starts BackupWriter and connects it to this member.

use std::{
    io,
    path::Path,
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use actix::Addr;
use crossbeam_channel::{Receiver, Sender};

use crate::{
    actors::{
        backup_writer::{
            ArchiveLog, ArchivedLog, LeaderState, ReadLog, TakeFullBackup, actor,
            full_backup::{FullBackupDeps, FullBackupWriter, VerifyError},
            lag::{BackupStatus, LagTimer},
            log_archiver::{LogArchiver, LogArchiverDeps, LogReader},
        },
        raft_node::actor::RaftNode,
    },
    backup_target::{self, BackupKey},
    clock::wall_clock,
    config::BackupSettings,
    metrics::Metrics,
    published::PublishedState,
    storage::{
        backup::{FileName, retention::Retention},
        data_dir::DataDir,
        disk::Disk,
        wal::Entry,
    },
    types::Index,
};

/// How long to wait for RaftNode to return a batch of log entries.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long shutdown waits for the last changes to be uploaded.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to the running BackupWriter.
pub(super) struct BackupHandle {
    log: Sender<ArchiveLog>,
    full_backups: Sender<TakeFullBackup>,
}

impl BackupHandle {
    /// Starts both backup threads and the task that measures the lag.
    pub(super) fn start(
        settings: &BackupSettings,
        disk: &Arc<dyn Disk>,
        data_dir: &DataDir,
        raft_node: Addr<RaftNode>,
        published: &Arc<PublishedState>,
        metrics: &Arc<Metrics>,
    ) -> io::Result<BackupHandle> {
        let identity = &published.identity;
        let open = || {
            let key = settings.key_file.as_deref().map(|path| {
                BackupKey::read(path)
                    .map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
            });
            let target = backup_target::open(&settings.to, key.transpose()?, identity.member_id);
            target.map_err(io::Error::other)
        };
        let status = BackupStatus::default();
        let archiver = LogArchiver::new(LogArchiverDeps {
            cluster: identity.cluster_id,
            target: open()?,
            state: leader_state(published),
            log: log_reader(raft_node),
            status: status.clone(),
            metrics: Arc::clone(metrics),
        });
        let (log, log_inbox) = crossbeam_channel::bounded(8);
        let scratch = data_dir.backup_scratch(&**disk).map_err(io::Error::other)?;
        let full_backups = FullBackupWriter::new(FullBackupDeps {
            cluster: identity.cluster_id,
            member: identity.member_id,
            target: open()?,
            state: leader_state(published),
            flush_log: Box::new({
                let log = log.clone();
                move |up_to| flush_log(&log, up_to)?.recv().ok()?
            }),
            verify: Box::new({
                let (settings, scratch) = (settings.clone(), scratch.clone());
                move |backup| verify(&settings, &scratch, backup)
            }),
            disk: Arc::clone(disk),
            scratch,
            full_interval: settings.full_interval,
            status: status.clone(),
            retention: Retention {
                recovery_window: settings.recovery_window,
                full_backups: settings.tiers.clone(),
            },
            metrics: Arc::clone(metrics),
        });
        actor::spawn_log_archiver(archiver, log_inbox, settings.interval, wall_clock)?;
        let (full_backup_requests, full_backup_inbox) = crossbeam_channel::bounded(8);
        actor::spawn_full_backups(full_backups, full_backup_inbox, settings.interval, wall_clock)?;
        let timer = LagTimer::new(settings.interval);
        tokio::spawn(measure_lag(timer, status, leader_state(published), Arc::clone(metrics)));
        Ok(BackupHandle { log, full_backups: full_backup_requests })
    }

    /// Returns a sender for full backup requests.
    pub(super) fn full_backups(&self) -> Sender<TakeFullBackup> {
        self.full_backups.clone()
    }

    /// Uploads the last changes. If that exceeds `STOP_TIMEOUT`, they are left to the next leader.
    pub(super) async fn stop(&self) {
        let Some(stored) = flush_log(&self.log, Index(u64::MAX)) else { return };
        let wait = tokio::task::spawn_blocking(move || stored.recv_timeout(STOP_TIMEOUT).is_ok());
        if !wait.await.unwrap_or_default() {
            tracing::warn!("shutting down before the latest changes were backed up");
        }
    }
}

/// Updates the lag metric every second.
async fn measure_lag(
    mut timer: LagTimer,
    status: BackupStatus,
    state: LeaderState,
    metrics: Arc<Metrics>,
) {
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    loop {
        seconds.tick().await;
        let lag = timer.tick(state().map(|state| state.applied_index), status.restorable());
        metrics.backup.lag_seconds.set(lag as i64);
    }
}

/// Returns a provider of the leader's state. A new leader only counts once it has applied an entry
/// of its own term, and therefore all entries of earlier leaders.
fn leader_state(published: &Arc<PublishedState>) -> LeaderState {
    let published = Arc::clone(published);
    Box::new(move || {
        let state = published.state.load_full();
        (published.is_leader() && state.applied_term == published.raft.term()).then_some(state)
    })
}

/// Sends a request to the log archiver's thread. Returns `None` if the thread has exited.
fn flush_log(log: &Sender<ArchiveLog>, up_to: Index) -> Option<Receiver<Option<ArchivedLog>>> {
    let (response, stored) = crossbeam_channel::bounded(1);
    log.send(ArchiveLog { up_to, response }).ok()?;
    Some(stored)
}

fn log_reader(raft_node: Addr<RaftNode>) -> LogReader {
    Box::new(move |from, to| {
        let mut entries: Vec<Entry> = Vec::new();
        let mut next = from;
        while next <= to {
            let (response, part) = crossbeam_channel::bounded(1);
            raft_node.do_send(ReadLog { from: next, to, response });
            let part = part.recv_timeout(LOG_TIMEOUT).ok()??;
            next = part.last()?.index.next();
            entries.extend(part);
        }
        Some(entries)
    })
}

/// Runs `callboard backup verify` in a separate process, so that its memory use is not added to the
/// server's. Its temporary files go into `scratch`, because `/tmp` may not be writable.
fn verify(settings: &BackupSettings, scratch: &Path, backup: &FileName) -> Result<(), VerifyError> {
    let mut command = Command::new("/proc/self/exe");
    command.args(["backup", "verify", "--from", &settings.to, "--copy", &backup.to_string()]);
    command.arg("--scratch-dir").arg(scratch);
    if let Some(path) = &settings.key_file {
        command.arg("--key-file").arg(path);
    }
    let output = command.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let message = errors.lines().last().map_or_else(|| output.status.to_string(), str::to_owned);
    Err(VerifyError::Failed(message))
}
