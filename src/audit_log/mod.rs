//! The audit log: a file with one JSON line for each change and each rejected request.
//!
//! A line records the user, the client address, the API, the operation and its result, but never a
//! value, password or token. [`operation`] describes the request, [`mod@line`] encodes it, and the
//! thread in `writer` owns the file.
//!
//! Request handlers never wait for the file. The queue of encoded lines is bounded by count and by
//! size. Lines that do not fit are dropped and counted, and the file records how many are missing.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError};

mod line;
mod operation;
mod writer;

pub use line::AuditEvent;
pub use operation::{AuditedKeys, AuditedOperation, KeepAlive};

/// The maximum number of queued lines.
const LINES_MAX: usize = 16_384;
/// How long closing waits for room in the queue, and then for the thread to exit. A hung disk must
/// not block shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditLogConfig {
    /// `--audit-log`.
    pub path: PathBuf,
    /// `--audit-log-max-bytes`: the file is rotated before it would exceed this size.
    pub max_bytes: u64,
    /// `--audit-log-max-files`: the number of rotated files to keep.
    pub max_files: u32,
}

/// The audit log's counters.
#[derive(Debug, Default)]
pub struct AuditMetrics {
    /// Lines written.
    pub written: AtomicU64,
    /// Lines dropped because the queue was full or a write failed.
    pub dropped: AtomicU64,
    /// Failed writes and rotations.
    pub errors: AtomicU64,
    /// The size of the queued lines in bytes.
    queued: AtomicUsize,
    /// Dropped lines that have not been reported in the file yet.
    unreported: AtomicU64,
}

impl AuditMetrics {
    fn count_dropped(&self, lines: u64) {
        self.dropped.fetch_add(lines, Ordering::Relaxed);
        self.unreported.fetch_add(lines, Ordering::Relaxed);
    }
}

enum AuditWriterCommand {
    Line(Vec<u8>),
    Stop,
}

/// The audit log of this member.
#[derive(Debug)]
pub struct AuditLog {
    queue: Sender<AuditWriterCommand>,
    /// The maximum total size of queued lines.
    bytes_max: usize,
    metrics: Arc<AuditMetrics>,
    thread: Mutex<Option<AuditWriterThread>>,
}

#[derive(Debug)]
struct AuditWriterThread {
    thread: JoinHandle<()>,
    /// Disconnects when the thread exits.
    ended: Receiver<()>,
}

impl AuditLog {
    /// Opens or creates the file, and starts the writer thread. Up to `queued_bytes_max` wait for it.
    pub fn open(config: &AuditLogConfig, queued_bytes_max: usize) -> io::Result<AuditLog> {
        let (log, commands) = AuditLog::without_writer(LINES_MAX, queued_bytes_max);
        let mut writer = writer::AuditWriter::open(config.clone(), Arc::clone(&log.metrics))?;
        let (ends, ended) = crossbeam_channel::bounded(0);
        let thread = std::thread::Builder::new().name("audit-log".to_owned()).spawn(move || {
            writer.run(&commands);
            drop(ends);
        })?;
        let running = AuditWriterThread { thread, ended };
        *log.thread.lock().unwrap_or_else(PoisonError::into_inner) = Some(running);
        Ok(log)
    }

    /// Creates a log without a writer thread, and returns the receiving end of its queue.
    fn without_writer(
        lines_max: usize,
        bytes_max: usize,
    ) -> (AuditLog, Receiver<AuditWriterCommand>) {
        let (queue, commands) = crossbeam_channel::bounded(lines_max);
        let (metrics, thread) = (Arc::default(), Mutex::default());
        (AuditLog { queue, bytes_max, metrics, thread }, commands)
    }

    pub fn metrics(&self) -> &AuditMetrics {
        &self.metrics
    }

    /// Queues an event for writing. Never blocks.
    pub fn record(&self, event: &AuditEvent<'_>) {
        let queued = &self.metrics.queued;
        if self.queue.is_full() || queued.load(Ordering::Relaxed) >= self.bytes_max {
            return self.metrics.count_dropped(1); // skip the cost of encoding
        }
        let line = line::encode(event);
        let len = line.len();
        if queued.fetch_add(len, Ordering::Relaxed).saturating_add(len) > self.bytes_max {
            queued.fetch_sub(len, Ordering::Relaxed);
            return self.metrics.count_dropped(1);
        }
        match self.queue.try_send(AuditWriterCommand::Line(line)) {
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                queued.fetch_sub(len, Ordering::Relaxed);
                self.metrics.count_dropped(1);
            }
        }
    }

    /// Writes the queued lines and stops the thread. Blocks for at most a few seconds.
    pub fn close(&self) {
        self.close_within(CLOSE_TIMEOUT);
    }

    fn close_within(&self, timeout: Duration) {
        let running = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(AuditWriterThread { thread, ended }) = running else { return };
        // The thread may have exited or be stuck.
        _ = self.queue.send_timeout(AuditWriterCommand::Stop, timeout);
        if let Err(RecvTimeoutError::Disconnected) = ended.recv_timeout(timeout) {
            _ = thread.join(); // a panic would have aborted the process
        } else {
            tracing::error!("timed out writing the audit log; queued lines are lost");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 16 << 20;

    fn config(dir: &std::path::Path, max_bytes: u64, max_files: u32) -> AuditLogConfig {
        AuditLogConfig { path: dir.join("audit.log"), max_bytes, max_files }
    }

    fn event(operation: &AuditedOperation) -> AuditEvent<'_> {
        AuditEvent { api: "v3", user: "ann", operation, result: "ok", ..AuditEvent::default() }
    }

    fn lines(path: &std::path::Path) -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[test]
    fn full_queue_drops_lines_and_reports_them() {
        let dir = tempfile::tempdir().unwrap();
        let (log, commands) = AuditLog::without_writer(4, BYTES_MAX);
        for number in 0..10 {
            let operation = AuditedOperation::of("put").key(format!("k{number}").as_bytes());
            log.record(&event(&operation));
        }
        assert_eq!(log.metrics.dropped.load(Ordering::Relaxed), 6);
        let config = config(dir.path(), 1 << 20, 1);
        let mut writer =
            writer::AuditWriter::open(config.clone(), Arc::clone(&log.metrics)).unwrap();
        let metrics = Arc::clone(&log.metrics);
        drop(log);
        writer.run(&commands);
        let lines = lines(&config.path);
        let keys: Vec<_> = lines.iter().filter_map(|line| line["key"].as_str()).collect();
        assert_eq!(keys, ["k0", "k1", "k2", "k3"]);
        let lost: Vec<_> = lines.iter().filter_map(|line| line["lost"].as_u64()).collect();
        assert_eq!(lost, [6], "{lines:?}");
        assert_eq!(metrics.written.load(Ordering::Relaxed), 4);
        assert_eq!(metrics.queued.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn queued_bytes_are_bounded() {
        let (log, commands) = AuditLog::without_writer(1 << 20, BYTES_MAX);
        let mut operation = AuditedOperation::of("txn");
        for _ in 0..32 {
            operation.success_writes.push(AuditedKeys::new("put", &[0xff; 1000], b""));
        }
        let len = line::encode(&event(&operation)).len();
        let many = BYTES_MAX / len + 10;
        (0..many).for_each(|_| log.record(&event(&operation)));
        let queued: usize =
            commands.try_iter().filter(|c| matches!(c, AuditWriterCommand::Line(_))).count();
        assert!(queued * len <= BYTES_MAX && queued > many - 20, "{queued} of {many}");
        assert_eq!(log.metrics.dropped.load(Ordering::Relaxed), (many - queued) as u64);
    }

    #[test]
    fn files_are_rotated_and_the_oldest_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), 4096, 2);
        let log = AuditLog::open(&config, BYTES_MAX).unwrap();
        let operation = AuditedOperation::of("put").key(&[b'k'; 300]);
        (0..100).for_each(|_| log.record(&event(&operation)));
        log.close();
        assert_eq!(log.metrics.dropped.load(Ordering::Relaxed), 0);
        assert_eq!(log.metrics.written.load(Ordering::Relaxed), 100);
        let mut names: Vec<_> = std::fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["audit.log", "audit.log.1", "audit.log.2"]);
        for name in names {
            let path = dir.path().join(name);
            assert!(std::fs::metadata(&path).unwrap().len() <= 4096);
            assert!(!lines(&path).is_empty());
        }
        // After a restart, lines are appended to the same file.
        let log = AuditLog::open(&config, BYTES_MAX).unwrap();
        let before = lines(&config.path).len();
        log.record(&event(&AuditedOperation::of("put").key(b"k")));
        log.close();
        assert_eq!(lines(&config.path).len(), before + 1);
    }

    /// A pipe without a reader behaves like a hung disk.
    #[test]
    fn close_does_not_wait_for_a_hung_disk() {
        use rustix::fs::{CWD, FileType, Mode, mknodat};
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), u64::MAX, 1);
        mknodat(CWD, &config.path, FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
        for many in [1000, LINES_MAX + 2000] {
            let log = AuditLog::open(&config, BYTES_MAX).unwrap();
            let operation = AuditedOperation::of("put").key(&[b'k'; 300]);
            (0..many).for_each(|_| log.record(&event(&operation)));
            log.close_within(Duration::from_millis(100)); // the thread is not joined
            assert!(log.metrics.queued.load(Ordering::Relaxed) > 0);
        }
    }

    #[test]
    fn lines_that_cannot_be_written_are_counted() {
        let full = AuditLogConfig { path: "/dev/full".into(), max_bytes: u64::MAX, max_files: 1 };
        let log = AuditLog::open(&full, BYTES_MAX).unwrap();
        (0..5).for_each(|_| log.record(&event(&AuditedOperation::of("put").key(b"k"))));
        log.close();
        assert_eq!(log.metrics.dropped.load(Ordering::Relaxed), 5);
        assert!(log.metrics.errors.load(Ordering::Relaxed) >= 1);
        assert_eq!(log.metrics.written.load(Ordering::Relaxed), 0);
        let nowhere = AuditLogConfig { path: "/nowhere/audit.log".into(), ..full };
        assert!(AuditLog::open(&nowhere, BYTES_MAX).is_err());
    }
}
