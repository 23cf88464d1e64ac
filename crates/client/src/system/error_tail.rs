//! Passes the error output of a program through this process, and keeps its end for a message.

use std::{
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use tokio::{sync::oneshot, time::timeout};

/// How much of the end of the output is kept.
const TAIL_BYTES_MAX: usize = 350;
/// How long the output may stay open after the program's exit, as it does if a daemon has inherited it.
const DRAIN_TIME: Duration = Duration::from_millis(500);
/// The most that a pipe can hold.
const PIPE_BYTES_MAX: u64 = 1 << 20;

/// What the copying thread has done.
#[derive(Default)]
struct Copied {
    tail: Vec<u8>,
    bytes: u64,
    is_writing: bool,
}

/// The end of a program's error output.
pub struct ErrorTail {
    copied: Arc<Mutex<Copied>>,
    closed: oneshot::Receiver<()>,
}

impl ErrorTail {
    /// Returns the tail, and the pipe that the program must get as its standard error.
    pub fn start() -> io::Result<(ErrorTail, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (copied, (done, closed)) = (Arc::new(Mutex::default()), oneshot::channel());
        let shared = Arc::clone(&copied);
        thread::Builder::new().spawn(move || {
            pass_on(reader, &shared);
            _ = done.send(());
        })?;
        Ok((ErrorTail { copied, closed }, writer))
    }

    /// Waits for the rest of the output of a program that has exited, and returns its end.
    pub async fn finish(mut self) -> String {
        // A slow reader of standard error must still get all that the pipe holds.
        let end = lock(&self.copied).bytes + PIPE_BYTES_MAX;
        let is_behind = |copied: &Copied| copied.is_writing && copied.bytes <= end;
        while timeout(DRAIN_TIME, &mut self.closed).await.is_err() && is_behind(&lock(&self.copied))
        {
        }
        String::from_utf8_lossy(&lock(&self.copied).tail).trim().to_owned()
    }
}

fn lock(copied: &Mutex<Copied>) -> MutexGuard<'_, Copied> {
    copied.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Copies a pipe to standard error.
fn pass_on(mut pipe: PipeReader, copied: &Mutex<Copied>) {
    let mut buffer = [0; 4096];
    loop {
        let bytes = match pipe.read(&mut buffer) {
            Ok(len @ 1..) => &buffer[..len],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            _ => return,
        };
        lock(copied).is_writing = true;
        _ = io::stderr().write_all(bytes);
        let mut copied = lock(copied);
        (copied.bytes, copied.is_writing) = (copied.bytes + bytes.len() as u64, false);
        copied.tail.extend_from_slice(bytes);
        let excess = copied.tail.len().saturating_sub(TAIL_BYTES_MAX);
        copied.tail.drain(..excess);
    }
}
