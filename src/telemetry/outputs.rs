//! Writes log lines in the background, so that no caller waits for an output.
//!
//! Each output has a thread and a bounded queue. A full queue drops its oldest line, because the
//! newest ones may explain an exit.

use std::{
    collections::VecDeque,
    fs::OpenOptions,
    io::{self, Write},
    mem,
    os::unix::fs::OpenOptionsExt as _,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use tracing_subscriber::fmt::MakeWriter;

use super::TelemetryError;
use crate::config::LogOutput;

const QUEUED_LINES_MAX: usize = 1024;
/// How long an exit waits for all queued lines, before it skips to the last ones.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
const LAST_LINES: usize = 4;
const LAST_LINES_TIMEOUT: Duration = Duration::from_secs(3);

/// The log outputs. Each line is written to all of them.
#[derive(Clone, Debug)]
pub(super) struct Outputs(Arc<[Arc<Output>]>);

#[derive(Debug, Default)]
struct Output {
    /// Never locked during a write.
    queue: Mutex<LineQueue>,
    has_lines: Condvar,
    is_drained: Condvar,
}

#[derive(Debug, Default)]
struct LineQueue {
    lines: VecDeque<Vec<u8>>,
    is_writing: bool,
    /// Whether an exit is waiting. Lines of other threads must not displace its reason then.
    is_draining: bool,
    /// The number of dropped lines that have not been reported.
    dropped: usize,
}

impl LineQueue {
    fn keep_newest(&mut self, count: usize) {
        let excess = self.lines.len().saturating_sub(count);
        self.lines.drain(..excess);
        self.dropped += excess;
    }
}

impl Outputs {
    pub(super) fn open(outputs: &[LogOutput]) -> Result<Outputs, TelemetryError> {
        Ok(Outputs(outputs.iter().map(Output::open).collect::<Result<_, _>>()?))
    }

    pub(super) fn push(&self, line: &[u8]) {
        self.0.iter().for_each(|output| output.push(line));
    }

    /// Blocks until the queued lines are written. Returns false if an output is stalled.
    pub(super) fn drain(&self) -> bool {
        let set_draining = |value| self.0.iter().for_each(|it| it.lock().is_draining = value);
        set_draining(true);
        let stalled = self.0.iter().filter(|output| !output.drain()).count();
        set_draining(false);
        stalled == 0
    }
}

impl Output {
    fn open(output: &LogOutput) -> Result<Arc<Output>, TelemetryError> {
        let writer: Box<dyn Write + Send> = match output {
            LogOutput::Stderr => Box::new(io::stderr()),
            LogOutput::Stdout => Box::new(io::stdout()),
            LogOutput::File(path) => {
                // Append mode lets logrotate truncate the file.
                let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
                callboard_common::file_owner::hand_over(path);
                let path = path.display().to_string();
                Box::new(file.map_err(|error| TelemetryError::Open { path, error })?)
            }
        };
        let output = Arc::new(Output::default());
        let shared = Arc::clone(&output);
        let thread = thread::Builder::new().name("log".to_owned());
        let thread = thread.spawn(move || shared.write_lines(writer));
        thread.map(|_| output).map_err(|error| TelemetryError::Install(error.to_string()))
    }

    fn lock(&self) -> MutexGuard<'_, LineQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: &[u8]) {
        let (line, mut queue) = (line.to_vec(), self.lock());
        if queue.is_draining && queue.lines.len() >= LAST_LINES {
            queue.dropped += 1;
            return;
        }
        queue.lines.push_back(line);
        queue.keep_newest(QUEUED_LINES_MAX);
        drop(queue);
        self.has_lines.notify_one();
    }

    fn write_lines(&self, mut writer: Box<dyn Write + Send>) {
        loop {
            let mut queue = self.lock();
            if let Some(line) = queue.lines.pop_front() {
                queue.is_writing = true;
                drop(queue);
                _ = writer.write_all(&line); // the member survives a closed pipe or a full disk
            } else if queue.dropped > 0 {
                let count = mem::take(&mut queue.dropped);
                drop(queue);
                tracing::warn!(count, "dropped log lines while an output was stalled");
            } else {
                queue.is_writing = false;
                self.is_drained.notify_all();
                drop(self.has_lines.wait(queue));
            }
        }
    }

    fn drain(&self) -> bool {
        let wait = |queue, timeout| {
            let is_busy = |queue: &mut LineQueue| queue.is_writing || !queue.lines.is_empty();
            let waited = self.is_drained.wait_timeout_while(queue, timeout, is_busy);
            waited.unwrap_or_else(PoisonError::into_inner)
        };
        let (mut queue, _) = wait(self.lock(), BACKLOG_TIMEOUT);
        queue.keep_newest(LAST_LINES);
        !wait(queue, LAST_LINES_TIMEOUT).1.timed_out()
    }
}

impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = Outputs;

    fn make_writer(&'a self) -> Outputs {
        self.clone()
    }
}
