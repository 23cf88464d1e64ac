//! The Snapshotter thread.

use std::{thread, time::Instant};

use crossbeam_channel::Receiver;

use super::{
    QueuedCommand,
    driver::{SnapshotterDeps, SnapshotterDriver},
};
use crate::actors::background;

/// Starts the thread. It ends after a stop command, or when all senders are dropped.
pub fn spawn(
    deps: SnapshotterDeps,
    inbox: Receiver<QueuedCommand>,
) -> std::io::Result<thread::JoinHandle<()>> {
    // Not at low priority: on a busy machine, the log would grow faster than snapshots release it.
    thread::Builder::new().name("snapshotter".to_owned()).spawn(move || run(deps, &inbox))
}

#[allow(clippy::disallowed_methods, reason = "the thread keeps the time; the driver is given it")]
fn run(deps: SnapshotterDeps, inbox: &Receiver<QueuedCommand>) {
    let started = Instant::now();
    let mut driver = SnapshotterDriver::new(deps, move || started.elapsed(), background::pauses());
    for QueuedCommand { command, permit } in inbox {
        drop(permit);
        if !driver.handle(command) {
            return;
        }
    }
}
