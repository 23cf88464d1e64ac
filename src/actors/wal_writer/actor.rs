//! The WalWriter actor: wraps the driver and owns the thread, which does the blocking disk I/O.

use std::{
    io,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use actix::Recipient;
use crossbeam_channel::Receiver;

use super::{
    Append, Control, Persisted,
    driver::{WalWriterDeps, WalWriterDriver, WalWriterOutput},
    engine::WalWriterEngine,
};
use crate::{
    actors::mailbox::thread_waker::{self, ThreadWaker, WakingSender},
    storage::wal::WalError,
};

/// The receiving ends of the thread's channels.
pub struct WalWriterInbox {
    pub(in crate::actors) append: Receiver<Append>,
    control: Receiver<Control>,
    /// Wakes the thread when either has a message.
    waker: Arc<ThreadWaker>,
}

/// Creates the channels of a WAL writer. Each batch holds a mailbox permit, which bounds the queue.
pub fn channels() -> (WakingSender<Append>, WakingSender<Control>, WalWriterInbox) {
    const CONTROL_CAPACITY: usize = 16; // Snapshotter sends one occasionally
    let waker = Arc::new(ThreadWaker::default());
    let (append_sender, append) = thread_waker::unbounded(&waker);
    let (control_sender, control) = thread_waker::channel(&waker, CONTROL_CAPACITY);
    (append_sender, control_sender, WalWriterInbox { append, control, waker })
}

/// Owns the write-ahead log; see [`super`].
pub struct WalWriter {
    driver: WalWriterDriver,
    waker: Arc<ThreadWaker>,
    raft_node: Recipient<Persisted>,
}

impl WalWriterOutput for Recipient<Persisted> {
    fn persisted(&mut self, batch: Persisted) {
        self.do_send(batch);
    }
}

impl WalWriter {
    /// Creates the actor without starting it.
    pub fn new(
        engine: WalWriterEngine,
        inbox: WalWriterInbox,
        deps: WalWriterDeps,
        raft_node: Recipient<Persisted>,
    ) -> WalWriter {
        let WalWriterInbox { append, control, waker } = inbox;
        WalWriter { driver: WalWriterDriver::new(engine, append, control, deps), waker, raft_node }
    }

    /// Starts the thread. It ends after a stop command, or when all senders are dropped. If a write
    /// fails, it ends the process.
    pub fn start(mut self) -> io::Result<thread::JoinHandle<()>> {
        thread::Builder::new().name("wal-writer".to_owned()).spawn(move || {
            if let Err(error) = self.run() {
                tracing::error!(%error, "WAL write failed; exiting");
                crate::telemetry::exit_with_failure();
            }
        })
    }

    fn run(&mut self) -> Result<(), WalError> {
        while self.driver.handle_messages(&mut self.raft_node)? {
            if !self.wait_for_message(self.driver.idle_work_delay()) {
                self.driver.do_idle_work(&mut self.raft_node)?;
            }
        }
        Ok(())
    }

    /// Returns false on timeout.
    #[allow(clippy::disallowed_methods, reason = "the thread keeps the time for the driver")]
    fn wait_for_message(&self, timeout: Duration) -> bool {
        if !self.driver.is_idle() {
            return true;
        }
        let started = Instant::now();
        while let Some(rest) = timeout.checked_sub(started.elapsed()) {
            self.waker.wait(rest, || self.driver.is_idle());
            if !self.driver.is_idle() {
                return true;
            }
        }
        false
    }
}
