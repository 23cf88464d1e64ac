//! Shows the progress of a restore on standard error: as one updating line on a terminal, and as
//! occasional lines elsewhere.

use std::{
    io::{self, IsTerminal as _, Read, Write as _},
    time::{Duration, Instant},
};

use callboard_common::sizes::format_size;

use crate::storage::backup::BackupTarget;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Returns to the start of the line and erases it.
const CLEAR_LINE: &str = "\r\x1b[K";

/// A target that reports the progress of its downloads.
pub(super) struct ProgressTarget {
    inner: Box<dyn BackupTarget>,
    progress: Progress,
}

struct Progress {
    is_terminal: bool,
    shown_at: Instant,
    is_reading_full: bool,
    /// The bytes read from the current file.
    bytes: u64,
    /// The number of the current log file, and the expected number of log files.
    logs: (usize, usize),
}

#[allow(clippy::disallowed_methods, reason = "paces the output of an interactive command")]
fn now() -> Instant {
    Instant::now()
}

impl Progress {
    fn line(&self) -> String {
        let (current, total) = self.logs;
        if self.is_reading_full {
            format!("loading the full backup: {} downloaded", format_size(self.bytes))
        } else {
            format!("replaying log file {current} of {}", total.max(current))
        }
    }

    fn show(&mut self) {
        let interval = if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        if self.shown_at.elapsed() >= interval {
            self.shown_at = now();
            let (start, end) = if self.is_terminal { (CLEAR_LINE, "") } else { ("", "\n") };
            _ = write!(io::stderr(), "{start}callboard: {}{end}", self.line());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            _ = write!(io::stderr(), "{CLEAR_LINE}");
        }
    }
}

impl ProgressTarget {
    pub(super) fn new(inner: Box<dyn BackupTarget>) -> ProgressTarget {
        let progress = Progress {
            is_terminal: io::stderr().is_terminal(),
            shown_at: now(),
            is_reading_full: true,
            bytes: 0,
            logs: (0, 0),
        };
        ProgressTarget { inner, progress }
    }
}

impl BackupTarget for ProgressTarget {
    fn get(&mut self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let progress = &mut self.progress;
        progress.is_reading_full = name.rsplit('.').next() == Some("full");
        progress.logs.0 += usize::from(!progress.is_reading_full);
        progress.bytes = 0;
        Ok(Box::new(ProgressReader { file: self.inner.get(name)?, progress }))
    }

    fn prefetch(&mut self, names: Vec<String>) {
        self.progress.logs = (0, names.len());
        self.inner.prefetch(names);
    }

    fn list(&mut self, prefix: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        self.inner.list(prefix, after)
    }

    fn put(&mut self, name: &str, content: &mut dyn Read) -> io::Result<()> {
        self.inner.put(name, content)
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.inner.delete(name)
    }
}

struct ProgressReader<'a> {
    file: Box<dyn Read + 'a>,
    progress: &'a mut Progress,
}

impl Read for ProgressReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(buffer)?;
        self.progress.bytes += len as u64;
        self.progress.show();
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::*;
    use crate::{
        storage::{backup::DirectoryTarget, sim_disk::SimDisk},
        types::MemberId,
    };

    #[test]
    fn progress_counts_bytes_and_log_files() {
        let dir = DirectoryTarget::new(Arc::new(SimDisk::new()), Path::new("/b"), MemberId(1));
        let mut target = ProgressTarget::new(Box::new(dir));
        target.prefetch(vec!["c/1.log".to_owned(), "c/2.log".to_owned()]);
        for (name, expected) in [
            ("c/0.full", format!("loading the full backup: {} downloaded", format_size(4))),
            ("c/1.log", "replaying log file 1 of 2".to_owned()),
            ("c/2.log", "replaying log file 2 of 2".to_owned()),
        ] {
            target.put(name, &mut &b"data"[..]).unwrap();
            assert_eq!(io::read_to_string(target.get(name).unwrap()).unwrap(), "data");
            assert_eq!(target.progress.line(), expected);
        }
    }
}
