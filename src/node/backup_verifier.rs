//! Verifies this member's full backups: by restoring them if a second copy of the data fits in its
//! memory, and otherwise by streaming them.

use std::{
    io::{self, Read as _},
    path::PathBuf,
    process::{Child, Command, ExitStatus, Stdio},
    sync::Arc,
    time::Duration,
};

use callboard_common::{
    capacity::capacity,
    platform::{own_executable, resident_bytes},
};
use prometheus::IntGauge;
use tokio::{runtime::Handle, time::sleep};

use crate::{
    memory::memory_limit,
    published::PublishedState,
    storage::{
        backup::{BackupError, BackupTarget, FileName, Listing, scan::verify_by_streaming},
        disk::Disk,
    },
    types::Index,
};

/// How often the memory of the child process is measured. It grows by a few megabytes in this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Verifies full backups; see the module documentation.
pub(super) struct BackupVerifier {
    /// The value of `backup-to`.
    pub(super) location: String,
    /// Empty if the backup is not encrypted.
    pub(super) key_file: PathBuf,
    pub(super) disk: Arc<dyn Disk>,
    /// The directory for temporary files, because `/tmp` may not be writable.
    pub(super) scratch: PathBuf,
    pub(super) published: Arc<PublishedState>,
    /// Supervises the child process. Unlike the backup's threads, it has a higher priority than that.
    pub(super) runtime: Handle,
    /// Set to 1 after a verification by streaming.
    pub(super) streamed: IntGauge,
}

impl BackupVerifier {
    /// Verifies a full backup, and reports what was checked. Blocks.
    pub(super) fn verify(
        &self,
        target: &mut dyn BackupTarget,
        backup: &FileName,
    ) -> Result<(), BackupError> {
        let failed = |message: String| BackupError::Unverified(backup.to_string(), message);
        let is_replayed = self.replay(backup).map_err(|error| failed(error.to_string()))?;
        if is_replayed {
            tracing::info!(revision = %backup.revision, "verified a full backup by restoring it");
        } else {
            self.stream(target, backup).map_err(|error| failed(error.to_string()))?;
            tracing::info!(
                revision = %backup.revision,
                "verified the checksums and completeness of a full backup and the log before it. \
                 They were not restored, because a second copy of the data does not fit in memory; \
                 to test that, run `callboard backup verify` on another machine"
            );
        }
        self.streamed.set((!is_replayed).into());
        Ok(())
    }

    fn stream(&self, target: &mut dyn BackupTarget, backup: &FileName) -> Result<(), BackupError> {
        let catalog = Listing::read(target, backup.cluster, Index(0))?.catalog;
        // A child process that was killed may have left its copy of the preceding full backup.
        if let Some(chain) = catalog.chains.iter().rfind(|chain| chain.leads_to(backup)) {
            _ = self.disk.remove(&chain.full.snapshot().path(&self.scratch));
        }
        verify_by_streaming(target, &catalog, backup, &self.disk, &self.scratch)
    }

    /// Runs `callboard backup verify` as a child process, whose memory can be taken back at any time.
    /// Returns false if it does not fit.
    fn replay(&self, backup: &FileName) -> io::Result<bool> {
        let bytes_max = memory_limit().map_or(u64::MAX, capacity);
        let fits =
            move |copy_bytes: u64| resident_bytes(None).unwrap_or(0) + copy_bytes <= bytes_max;
        if !fits(self.published.state.load().memory_bytes()) {
            return Ok(false);
        }
        let mut command = Command::new(own_executable());
        command.args(["backup", "verify", &format!("--from={}", self.location)]);
        command.args(["--copy", &backup.to_string()]).arg("--scratch-dir").arg(&self.scratch);
        // By default, the allocator keeps freed memory for a second, which adds two thirds to the peak.
        command.env("MIMALLOC_PURGE_DELAY", "0");
        // An empty value overrides the environment.
        command.arg("--key-file").arg(&self.key_file);
        let child =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut child = child
            .map_err(|error| io::Error::other(format!("cannot start the verifier: {error}")))?;
        let (mut stderr, mut errors) = (child.stderr.take().expect("it is piped"), Vec::new());
        let (sender, ended) = crossbeam_channel::bounded(1);
        self.runtime.spawn(async move { _ = sender.send(supervise(child, fits).await) });
        stderr.read_to_end(&mut errors)?;
        match ended.recv().map_err(|_| io::Error::other("the member is shutting down"))?? {
            None => Ok(false),
            Some(status) if status.success() => Ok(true),
            Some(status) => {
                Err(io::Error::other(match String::from_utf8_lossy(&errors).lines().last() {
                    Some(line) => line.trim_start_matches("callboard: ").to_owned(),
                    None => status.to_string(),
                }))
            }
        }
    }
}

/// Waits for `child`. Kills it and returns `None` once its memory no longer fits: the member may grow
/// meanwhile, and the states that it replays may be larger than the current one.
async fn supervise(mut child: Child, fits: impl Fn(u64) -> bool) -> io::Result<Option<ExitStatus>> {
    let mut is_killed = false;
    loop {
        if let Some(status) = child.try_wait()? {
            // An exit code is a verdict that came before the signal.
            return Ok((!is_killed || status.code().is_some()).then_some(status));
        }
        if !fits(resident_bytes(Some(child.id())).unwrap_or(0)) {
            child.kill()?;
            is_killed = true;
        }
        sleep(CHECK_INTERVAL).await;
    }
}
