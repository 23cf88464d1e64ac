//! Writes and rotates the audit log file on a dedicated thread.
//!
//! Queued lines are batched into one write. The file is rotated before it would exceed its size
//! limit: `audit.log` becomes `audit.log.1`, which becomes `.2`, and the oldest file is removed.
//!
//! If a write fails, its lines are counted as dropped, and writing is attempted again with the next
//! lines. Only the first of consecutive failures is logged. If rotation fails, the file keeps
//! growing until a later attempt succeeds, and no rotated file is lost.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
};

use crossbeam_channel::Receiver;

use super::{AuditLogConfig, AuditMetrics, AuditWriterCommand, line};
use crate::{clock::wall_clock, types::UnixNanos};

/// The target size of a write.
const WRITE_BYTES: usize = 64 * 1024;
/// The delay in nanoseconds before a failed rotation is retried.
const ROTATE_RETRY_NANOS: u64 = 10_000_000_000;

/// Owns the open audit log file.
pub struct AuditWriter {
    config: AuditLogConfig,
    metrics: Arc<AuditMetrics>,
    file: File,
    len: u64,
    /// The file does not end with a newline.
    is_torn: bool,
    /// The last write failed, and the failure has been logged.
    is_failing: bool,
    /// When the last rotation failed. `None` if it succeeded.
    rotation_failed: Option<UnixNanos>,
}

impl AuditWriter {
    /// Opens the file, or creates it with owner-only permissions.
    pub fn open(config: AuditLogConfig, metrics: Arc<AuditMetrics>) -> io::Result<AuditWriter> {
        let file = open(&options(), &config.path)?;
        let (len, is_torn) = end_of(&file)?;
        Ok(AuditWriter {
            config,
            metrics,
            file,
            len,
            is_torn,
            is_failing: false,
            rotation_failed: None,
        })
    }

    /// Writes lines until it receives a stop command or all senders are dropped.
    pub fn run(&mut self, commands: &Receiver<AuditWriterCommand>) {
        let mut bytes = Vec::with_capacity(WRITE_BYTES);
        let mut stopped = false;
        while !stopped {
            let Ok(first) = commands.recv() else { break };
            if let Err(error) = self.reopen_if_moved() {
                self.rotation_has_failed(&error);
            }
            let mut lines = 0;
            let mut next = Some(first);
            while let Some(command) = next {
                match command {
                    AuditWriterCommand::Line(line) => {
                        self.metrics.queued.fetch_sub(line.len(), Ordering::Relaxed);
                        if self.is_full(bytes.len() + line.len()) {
                            self.write(&mut bytes, &mut lines);
                            self.rotate();
                        }
                        bytes.extend_from_slice(&line);
                        lines += 1;
                    }
                    AuditWriterCommand::Stop => stopped = true,
                }
                next = if stopped || bytes.len() >= WRITE_BYTES {
                    None
                } else {
                    commands.try_recv().ok()
                };
            }
            self.write(&mut bytes, &mut lines);
            self.report_lost();
        }
        self.report_lost();
        if let Err(error) = self.file.sync_data() {
            self.failed(&error);
        }
    }

    /// Returns whether `more` additional bytes would exceed the size limit. An empty file always
    /// accepts a line.
    fn is_full(&self, more: usize) -> bool {
        // The clock may jump in either direction.
        let is_paused = |since: UnixNanos| wall_clock().0.abs_diff(since.0) < ROTATE_RETRY_NANOS;
        self.len.saturating_add(more as u64) > self.config.max_bytes
            && !self.rotation_failed.is_some_and(is_paused)
    }

    fn report_lost(&mut self) {
        let lost = self.metrics.unreported.swap(0, Ordering::Relaxed);
        if lost == 0 {
            return;
        }
        let mut bytes = line::lost(wall_clock(), lost);
        if self.append(&mut bytes).is_err() {
            self.metrics.unreported.fetch_add(lost, Ordering::Relaxed); // reported later
        }
    }

    /// Writes the batch of `lines` lines in `bytes`, and resets both arguments.
    fn write(&mut self, bytes: &mut Vec<u8>, lines: &mut u64) {
        if *lines > 0 {
            match self.append(bytes) {
                Ok(()) => _ = self.metrics.written.fetch_add(*lines, Ordering::Relaxed),
                Err(()) => self.metrics.count_dropped(*lines),
            }
        }
        bytes.clear();
        *lines = 0;
    }

    fn append(&mut self, bytes: &mut Vec<u8>) -> Result<(), ()> {
        if self.is_torn {
            bytes.insert(0, b'\n');
        }
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(0) => {
                    return self
                        .write_failed(rest.len() < bytes.len(), &io::ErrorKind::WriteZero.into());
                }
                Ok(written) => {
                    self.len += written as u64;
                    rest = &rest[written..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return self.write_failed(rest.len() < bytes.len(), &error),
            }
        }
        (self.is_torn, self.is_failing) = (false, false);
        Ok(())
    }

    fn write_failed(&mut self, is_partial: bool, error: &io::Error) -> Result<(), ()> {
        self.is_torn |= is_partial;
        self.failed(error);
        Err(())
    }

    fn failed(&mut self, error: &io::Error) {
        self.metrics.errors.fetch_add(1, Ordering::Relaxed);
        if !std::mem::replace(&mut self.is_failing, true) {
            let path = self.config.path.display();
            tracing::error!(%path, %error, "cannot write the audit log; dropping lines");
        }
    }

    /// Renames the existing files and starts a new one.
    fn rotate(&mut self) {
        if self.len == 0 {
            return;
        }
        match self.file.sync_data().and_then(|()| self.shift()) {
            Ok(()) => self.rotation_failed = None,
            Err(error) => self.rotation_has_failed(&error),
        }
    }

    fn rotation_has_failed(&mut self, error: &io::Error) {
        self.metrics.errors.fetch_add(1, Ordering::Relaxed);
        if self.rotation_failed.replace(wall_clock()).is_none() {
            let path = self.config.path.display();
            tracing::error!(%path, %error, "cannot rotate the audit log; it will keep growing");
        }
    }

    /// Continues at the configured path if another program, such as logrotate, has moved or removed
    /// the file. Returns whether it had.
    fn reopen_if_moved(&mut self) -> io::Result<bool> {
        if self.is_at_path()? {
            return Ok(false);
        }
        self.file = open(&options(), &self.config.path)?;
        (self.len, self.is_torn) = end_of(&self.file)?;
        self.rotation_failed = None;
        Ok(true)
    }

    fn shift(&mut self) -> io::Result<()> {
        if self.reopen_if_moved()? {
            return Ok(()); // there is nothing to rename
        }
        // Create the new file first, so that nothing changes if that fails.
        let new = self.named("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {} // left over from an interrupted rotation
        }
        let file = open(options().create_new(true), &new)?;
        if let Err(error) = self.rename_old().and_then(|()| fs::rename(&new, &self.config.path)) {
            _ = fs::remove_file(&new);
            return Err(error);
        }
        (self.file, self.len, self.is_torn) = (file, 0, false);
        Ok(())
    }

    fn rename_old(&self) -> io::Result<()> {
        let last = self.config.max_files;
        if last == 0 {
            return Ok(()); // the new file replaces the old one
        }
        // Files beyond the first unused number stay in place, so repeated failures never rename a
        // file twice.
        let is_free = |number: &u32| fs::symlink_metadata(self.numbered(*number)).is_err();
        let free = (1..last).find(is_free).unwrap_or(last);
        for number in (1..free).rev() {
            fs::rename(self.numbered(number), self.numbered(number + 1))?;
        }
        fs::rename(&self.config.path, self.numbered(1))
    }

    /// Returns whether the open file is still at its path.
    fn is_at_path(&self) -> io::Result<bool> {
        let id = |file: Metadata| (file.dev(), file.ino());
        match fs::metadata(&self.config.path) {
            Ok(found) => Ok(id(found) == id(self.file.metadata()?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn numbered(&self, number: u32) -> PathBuf {
        self.named(&number.to_string())
    }

    fn named(&self, extension: &str) -> PathBuf {
        let mut name: OsString = self.config.path.clone().into();
        name.push(".");
        name.push(extension);
        PathBuf::from(name)
    }
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).create(true).append(true).mode(0o600);
    options
}

fn open(options: &OpenOptions, path: &std::path::Path) -> io::Result<File> {
    options.open(path).inspect(|_| callboard_common::file_owner::hand_over(path))
}

/// Returns the length of a file, and whether its last line is incomplete because a process died
/// while writing it.
fn end_of(file: &File) -> io::Result<(u64, bool)> {
    let len = file.metadata()?.len();
    let mut last = *b"\n";
    if len > 0 {
        file.read_exact_at(&mut last, len - 1)?;
    }
    Ok((len, last != *b"\n"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const LINE: usize = 1000;

    /// Returns a writer that fits four lines in a file and keeps three rotated files.
    fn writer(dir: &Path) -> AuditWriter {
        let path = dir.join("audit.log");
        let config = AuditLogConfig { path, max_bytes: 4 * LINE as u64, max_files: 3 };
        AuditWriter::open(config, Arc::default()).unwrap()
    }

    /// Writes one line per letter.
    fn write(writer: &mut AuditWriter, letters: &str) {
        let (queue, commands) = crossbeam_channel::unbounded();
        for letter in letters.bytes() {
            let mut line = vec![letter; LINE - 1];
            line.push(b'\n');
            writer.metrics.queued.fetch_add(line.len(), Ordering::Relaxed);
            queue.send(AuditWriterCommand::Line(line)).unwrap();
        }
        drop(queue);
        writer.run(&commands);
    }

    /// Returns the first letter of each line in a file.
    fn letters(path: PathBuf) -> String {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines().map(|line| &line[..1]).collect()
    }

    /// Returns the letters of the current file and of the rotated files, newest first.
    fn all(writer: &AuditWriter) -> [String; 4] {
        let rotated = |number| letters(writer.numbered(number));
        [letters(writer.config.path.clone()), rotated(1), rotated(2), rotated(3)]
    }

    fn errors(writer: &AuditWriter) -> u64 {
        writer.metrics.errors.load(Ordering::Relaxed)
    }

    #[test]
    fn moved_or_removed_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        write(&mut writer, "aaaabbbbcc");
        assert_eq!(all(&writer), ["cc", "bbbb", "aaaa", ""]);
        fs::remove_file(&writer.config.path).unwrap();
        write(&mut writer, "ddd");
        assert_eq!(all(&writer), ["ddd", "bbbb", "aaaa", ""]);
        let moved = dir.path().join("moved");
        fs::rename(&writer.config.path, &moved).unwrap();
        write(&mut writer, "ee");
        assert_eq!(all(&writer), ["ee", "bbbb", "aaaa", ""]);
        assert_eq!(letters(moved), "ddd");
        write(&mut writer, "eef");
        assert_eq!(all(&writer), ["f", "eeee", "bbbb", "aaaa"]);
        // The file is replaced by a different one.
        let other = dir.path().join("other");
        fs::write(&other, "of another").unwrap();
        fs::rename(&other, &writer.config.path).unwrap();
        write(&mut writer, "f");
        assert_eq!(all(&writer), ["of", "eeee", "bbbb", "aaaa"]);
        assert_eq!(errors(&writer), 0);
    }

    #[test]
    fn file_keeps_growing_if_rotation_fails() {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer(dir.path());
        write(&mut writer, "aaaabbbbccccdddd");
        let full = ["dddd", "cccc", "bbbb", "aaaa"];
        assert_eq!(all(&writer), full);
        let blocked = writer.named("new");
        fs::create_dir(&blocked).unwrap();
        write(&mut writer, "eeeeffff");
        assert_eq!(all(&writer)[1..], full[1..]);
        assert_eq!(letters(writer.config.path.clone()), "ddddeeeeffff");
        assert_eq!(errors(&writer), 1, "rotation is not retried immediately");
        assert!(!writer.is_failing, "all lines are written");
        fs::remove_dir(&blocked).unwrap();
        writer.rotation_failed = Some(UnixNanos(wall_clock().0 - ROTATE_RETRY_NANOS));
        write(&mut writer, "g");
        assert_eq!(all(&writer), ["g", "ddddeeeeffff", "cccc", "bbbb"]);

        // A directory occupies the name of a rotated file. Repeated attempts must not lose
        // anything.
        fs::remove_file(writer.numbered(3)).unwrap();
        fs::create_dir(writer.numbered(3)).unwrap();
        for more in ["gggh", "hhhi", "iiij"] {
            writer.rotation_failed = None;
            write(&mut writer, more);
            assert_eq!(all(&writer)[1..], ["ddddeeeeffff", "cccc", ""]);
        }
        assert_eq!(letters(writer.config.path.clone()), "gggghhhhiiiij");
        assert_eq!(errors(&writer), 4);
        assert_eq!(writer.metrics.dropped.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn incomplete_line_is_terminated_before_the_next() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("audit.log"), "whole\nhal").unwrap();
        let mut writer = writer(dir.path());
        write(&mut writer, "ab");
        let text = fs::read_to_string(&writer.config.path).unwrap();
        let lines: Vec<&str> = text.lines().map(|line| &line[..line.len().min(5)]).collect();
        assert_eq!(lines, ["whole", "hal", "aaaaa", "bbbbb"]);
        assert_eq!(writer.len, text.len() as u64);
    }
}
