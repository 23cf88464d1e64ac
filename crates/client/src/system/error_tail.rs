//! Passes the error output of a program through this process, and keeps its end for a message.

use std::{
    io::{self, PipeReader, PipeWriter, Read as _, Write as _},
    sync::{Arc, Mutex, PoisonError},
    thread,
    time::Duration,
};

use tokio::{sync::oneshot, time::timeout};

/// How much of the end of the output is kept.
const TAIL_BYTES_MAX: usize = 350;
/// How long the output may stay open after the program's exit, as it does if a daemon has inherited it.
const DRAIN_TIME: Duration = Duration::from_millis(500);

/// The end of a program's error output.
pub struct ErrorTail {
    tail: Arc<Mutex<Vec<u8>>>,
    closed: oneshot::Receiver<()>,
}

impl ErrorTail {
    /// Returns the tail, and the pipe that the program must get as its standard error.
    pub fn start() -> io::Result<(ErrorTail, PipeWriter)> {
        let (reader, writer) = io::pipe()?;
        let (tail, (done, closed)) = (Arc::new(Mutex::default()), oneshot::channel());
        let shared = Arc::clone(&tail);
        thread::Builder::new().spawn(move || {
            pass_on(reader, &shared);
            _ = done.send(());
        })?;
        Ok((ErrorTail { tail, closed }, writer))
    }

    /// Waits briefly for the rest of the output of a program that has exited, and returns its end.
    pub async fn finish(self) -> String {
        _ = timeout(DRAIN_TIME, self.closed).await;
        let tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        String::from_utf8_lossy(&tail).trim().to_owned()
    }
}

/// Copies a pipe to standard error, and keeps its last bytes in `tail`.
fn pass_on(mut pipe: PipeReader, tail: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 4096];
    loop {
        let bytes = match pipe.read(&mut buffer) {
            Ok(len @ 1..) => &buffer[..len],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            _ => return,
        };
        _ = io::stderr().write_all(bytes);
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.extend_from_slice(bytes);
        let excess = tail.len().saturating_sub(TAIL_BYTES_MAX);
        tail.drain(..excess);
    }
}
