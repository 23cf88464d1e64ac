//! The WalWriter thread, which does the blocking disk I/O.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::Receiver;

use super::{
    Append, Control,
    driver::{WalWriterCallbacks, WalWriterDriver},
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

/// Starts the thread. It ends after a stop command, or when all senders are dropped.
pub fn spawn(
    engine: WalWriterEngine,
    inbox: WalWriterInbox,
    callbacks: WalWriterCallbacks,
) -> std::io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name("wal-writer".to_owned()).spawn(move || {
        let WalWriterInbox { append, control, waker } = inbox;
        let mut driver = WalWriterDriver::new(engine, append, control, callbacks);
        if let Err(error) = run(&mut driver, &waker) {
            driver.fail(&error);
        }
    })
}

fn run(driver: &mut WalWriterDriver, waker: &ThreadWaker) -> Result<(), WalError> {
    while driver.handle_messages()? {
        if !wait_for_message(driver, waker, driver.idle_work_delay()) {
            driver.do_idle_work()?;
        }
    }
    Ok(())
}

/// Waits for a message. Returns false on timeout.
#[allow(clippy::disallowed_methods, reason = "the thread keeps the time; the driver sees no clock")]
fn wait_for_message(driver: &WalWriterDriver, waker: &ThreadWaker, timeout: Duration) -> bool {
    if !driver.is_idle() {
        return true;
    }
    let started = Instant::now();
    while let Some(rest) = timeout.checked_sub(started.elapsed()) {
        waker.wait(rest, || driver.is_idle());
        if !driver.is_idle() {
            return true;
        }
    }
    false
}
