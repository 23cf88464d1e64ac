//! Starts BackupWriter and connects it to this member.

use std::{
    fs, io,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use actix::Addr;
use crossbeam_channel::Sender;

use super::backup_verifier::BackupVerifier;
use crate::{
    actors::{
        backup_writer::{
            FlushBackup, TakeFullBackup,
            actor::{BackupWriter, ConfigCheck},
            driver::BackupDriver,
            engine::contract::{BackupOptions, Problem},
            jobs::{JobRunner, ReadBarrier},
        },
        mailbox::{Mailbox, MailboxLimiter, ReplySender},
        raft_node::{ReadIndex, actor::RaftNode},
    },
    backup_target::{BackupKey, Destination, KeyId, Keyring, MountGuard},
    clock::wall_clock,
    config::Config,
    metrics::Metrics,
    published::PublishedState,
    storage::{
        backup::retention::Retention,
        data_dir::{BACKUP_MOUNT_FILE, DataDir},
        disk::Disk,
    },
    types::{MemberId, UnixNanos},
};

/// How long shutdown waits for the last changes to be uploaded.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest delay between attempts at a full backup.
const BACKOFF_MAX: Duration = Duration::from_mins(10);

/// A handle to the running BackupWriter.
pub(super) struct BackupHandle {
    full_backups: Sender<TakeFullBackup>,
    flushes: Sender<FlushBackup>,
}

impl BackupHandle {
    /// Starts BackupWriter. Does not access the destination.
    pub(super) fn start(
        config: &Config,
        to: &str,
        disk: &Arc<dyn Disk>,
        data_dir: &DataDir,
        raft_node: Addr<RaftNode>,
        published: &Arc<PublishedState>,
        metrics: &Arc<Metrics>,
    ) -> io::Result<BackupHandle> {
        let (cluster, member) = (published.identity.cluster_id, published.identity.member_id);
        let destination = Destination::parse(to).map_err(io::Error::other)?;
        let key = config.backup_key_file.as_deref().map(read_key).transpose()?;
        let key_id = key.as_ref().map(BackupKey::id);
        let keyring = Keyring { keys: key.into_iter().collect(), allows_unencrypted: false };
        let scratch = data_dir.backup_scratch(&**disk).map_err(io::Error::other)?;
        let mount = destination.mount_guard(scratch.join(BACKUP_MOUNT_FILE));
        let runner = || -> io::Result<JobRunner> {
            let target = destination.open_writer(member, mount.clone());
            let target = target.map_err(|error| io::Error::other(format!("{to}: {error}")))?;
            let verifier = BackupVerifier {
                location: to.to_owned(),
                key_file: config.backup_key_file.clone().unwrap_or_default(),
                disk: Arc::clone(disk),
                scratch: scratch.clone(),
                published: Arc::clone(published),
                runtime: tokio::runtime::Handle::current(),
                streamed: metrics.backup.streamed.clone(),
            };
            let member_state = Arc::clone(published);
            Ok(JobRunner {
                cluster,
                member,
                member_since: member_since(data_dir),
                roster: Box::new(move || member_state.history.roster()),
                target: keyring.clone().wrap(target),
                verify: Box::new(move |target, backup| verifier.verify(target, backup)),
                read_barrier: read_barrier(raft_node.clone()),
                disk: Arc::clone(disk),
                scratch: scratch.clone(),
                full_interval: config.backup_full_interval,
                retention: Retention {
                    recovery_window: config.backup_recovery_window,
                    full_backups: config.backup_tiers.clone(),
                },
                sent_bytes: metrics.backup.bytes.clone(),
            })
        };
        let options = BackupOptions {
            cluster,
            interval: config.backup_interval,
            full_interval: config.backup_full_interval,
            backoff_max: BACKOFF_MAX,
            pending_bytes_max: super::drivers::memory_table(config).backup_log,
        };
        let writer = BackupWriter {
            driver: BackupDriver::new(options, Arc::clone(metrics)),
            log_lane: runner()?,
            full_lane: runner()?,
            raft_node: raft_node.recipient(),
            published: Arc::clone(published),
            check_config: config_check(config, key_id, mount),
        };
        let key_label = key_id.map_or_else(|| "none".to_owned(), |id| id.to_string());
        metrics.backup.key.with_label_values(&[key_label]).set(1);
        metrics.backup.enabled.set(1);
        metrics.backup.interval_seconds.set(config.backup_interval.as_secs_f64().ceil() as i64);
        let (full_backups, requests) = crossbeam_channel::bounded(8);
        let (flushes, flush_requests) = crossbeam_channel::bounded(1);
        writer.spawn(requests, flush_requests)?;
        Ok(BackupHandle { full_backups, flushes })
    }

    /// Returns a sender for full backup requests.
    pub(super) fn full_backups(&self) -> Sender<TakeFullBackup> {
        self.full_backups.clone()
    }

    /// Uploads the last changes. If that exceeds `STOP_TIMEOUT`, they are left to the next leader.
    pub(super) async fn stop(&self) {
        let (reply, is_stored) = ReplySender::channel();
        _ = self.flushes.try_send(FlushBackup(reply)); // a dropped request ends the wait
        if !matches!(tokio::time::timeout(STOP_TIMEOUT, is_stored).await, Ok(Ok(true))) {
            tracing::warn!("shutting down before the latest changes were backed up");
        }
    }
}

/// Checks what [`BackupHandle::start`] would reject. Does not access the destination.
pub(super) fn check_settings(config: &Config) -> io::Result<()> {
    let Some(to) = &config.backup_to else { return Ok(()) };
    config.backup_key_file.as_deref().map(read_key).transpose()?;
    let target = Destination::parse(to).map_err(io::Error::other)?.open_writer(MemberId(0), None);
    target.map(drop).map_err(|error| io::Error::other(format!("{to}: {error}")))
}

/// Describes a fault of the AWS files, which fails the backup but not the member's startup.
pub(super) fn find_file_fault(config: &Config) -> Option<String> {
    let fault = Destination::parse(config.backup_to.as_ref()?).ok()?.find_file_fault()?;
    Some(format!("the backup will fail: {fault}"))
}

/// Returns when the member's log was created. A copy of the directory may yield a later time.
fn member_since(data_dir: &DataDir) -> UnixNanos {
    let created = fs::metadata(data_dir.log_marker()).and_then(|marker| marker.modified()).ok();
    let nanos = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    nanos.map_or_else(wall_clock, |since| UnixNanos(since.as_nanos() as u64).min(wall_clock()))
}

fn read_key(path: &Path) -> io::Result<BackupKey> {
    BackupKey::read(path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

fn config_check(
    config: &Config,
    key_id: Option<KeyId>,
    mount: Option<Arc<MountGuard>>,
) -> ConfigCheck {
    let key_file = config.backup_key_file.clone();
    Box::new(move || {
        let key_error = key_file.as_deref().and_then(|path| match read_key(path) {
            Ok(key) if Some(key.id()) == key_id => None,
            Ok(_) => Some(format!(
                "{} has changed, but the old key remains in use until the member restarts",
                path.display()
            )),
            Err(error) => Some(error.to_string()),
        });
        let is_local = mount.as_ref().is_some_and(|mount| mount.is_local());
        vec![(Problem::KeyFile, key_error), (Problem::LocalDisk, is_local.then(String::new))]
    })
}

fn read_barrier(raft_node: Addr<RaftNode>) -> ReadBarrier {
    let mailbox = Mailbox::new(raft_node.recipient(), MailboxLimiter::new("backup", 1));
    let runtime = tokio::runtime::Handle::current();
    Box::new(move || {
        let Ok(response) = mailbox.send(ReadIndex) else { return false };
        let (sender, outcome) = crossbeam_channel::bounded(1);
        runtime.spawn(async move { sender.send(matches!(response.await, Ok(Ok(_)))) });
        outcome.recv().unwrap_or(false)
    })
}

/// Exports every problem as absent, so that the series exist even without a backup.
pub(super) fn export_problems(metrics: &Metrics) {
    for (_, reason) in Problem::LABELS {
        metrics.backup.problems.with_label_values(&[reason]).set(0);
    }
}
