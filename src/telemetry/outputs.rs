//! Writes log lines, without letting a stalled output stall the member.
//!
//! Each output has a thread. The caller waits until its line is written, so that the last line
//! before an exit is not lost. Once a line is overdue, no caller waits until the output has caught up.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use tracing_subscriber::fmt::MakeWriter;

use super::TelemetryError;
use crate::config::LogOutput;

/// How long a thread waits for its line. It is below the default election timeout.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Further lines for a stalled output are dropped.
const QUEUED_LINES_MAX: usize = 1024;

/// The log outputs. Each line is written to all of them.
#[derive(Clone, Debug)]
pub(super) struct Outputs(Arc<[Output]>);

#[derive(Debug)]
struct Output {
    /// Lines, each with a sender that is dropped when the line has been written.
    queue: Sender<(Vec<u8>, Sender<()>)>,
    /// The receiver that belongs to the last line in `queue`.
    last: Mutex<Receiver<()>>,
    dropped: Arc<AtomicU64>,
}

impl Outputs {
    pub(super) fn open(outputs: &[LogOutput]) -> Result<Outputs, TelemetryError> {
        Ok(Outputs(outputs.iter().map(Output::open).collect::<Result<_, _>>()?))
    }
}

impl Output {
    fn open(output: &LogOutput) -> Result<Output, TelemetryError> {
        let mut writer: Box<dyn Write + Send> = match output {
            LogOutput::Stderr => Box::new(io::stderr()),
            LogOutput::Stdout => Box::new(io::stdout()),
            LogOutput::File(path) => {
                // Append mode lets logrotate truncate the file.
                let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path);
                let path = path.display().to_string();
                Box::new(file.map_err(|error| TelemetryError::Open { path, error })?)
            }
        };
        let (queue, lines) = bounded(QUEUED_LINES_MAX);
        let output = Output { queue, last: Mutex::new(bounded(0).1), dropped: Arc::default() };
        let dropped = Arc::clone(&output.dropped);
        let thread = thread::Builder::new().name("log".to_owned()).spawn(move || {
            for (line, _pending) in &lines {
                // The member keeps running after a closed pipe or a full disk.
                _ = writer.write_all(&line);
                let count = if lines.is_empty() { dropped.swap(0, Ordering::Relaxed) } else { 0 };
                if count > 0 {
                    tracing::warn!(count, "dropped log lines while an output was stalled");
                }
            }
        });
        thread.map(|_| output).map_err(|error| TelemetryError::Install(error.to_string()))
    }

    fn write(&self, line: &[u8]) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let is_idle = last.try_recv() == Err(TryRecvError::Disconnected);
        let (pending, written) = bounded(0);
        if self.queue.try_send((line.to_vec(), pending)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if is_idle {
            _ = written.recv_timeout(WRITE_TIMEOUT);
        }
        *last = written;
    }
}

impl Write for Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.iter().for_each(|output| output.write(line));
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
