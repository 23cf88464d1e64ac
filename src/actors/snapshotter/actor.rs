//! The Snapshotter actor: wraps the driver and owns the thread, which does the blocking disk I/O.

use std::{io, thread, time::Instant};

use actix::Recipient;
use crossbeam_channel::Receiver;

use super::{
    QueuedCommand, SnapshotTaken,
    driver::{SnapshotterDeps, SnapshotterDriver, SnapshotterOutput},
};
use crate::actors::background;

/// Owns the snapshot directory; see [`super`].
pub struct Snapshotter {
    deps: SnapshotterDeps,
    inbox: Receiver<QueuedCommand>,
    raft_node: Recipient<SnapshotTaken>,
}

impl SnapshotterOutput for Recipient<SnapshotTaken> {
    fn taken(&mut self, snapshot: SnapshotTaken) {
        self.do_send(snapshot);
    }
}

impl Snapshotter {
    /// Creates the actor without starting it.
    pub fn new(
        deps: SnapshotterDeps,
        inbox: Receiver<QueuedCommand>,
        raft_node: Recipient<SnapshotTaken>,
    ) -> Snapshotter {
        Snapshotter { deps, inbox, raft_node }
    }

    /// Starts the thread. It ends after a stop command, or when all handles are dropped.
    pub fn start(self) -> io::Result<thread::JoinHandle<()>> {
        // Not at low priority: on a busy machine, the log would grow faster than snapshots release
        // it.
        thread::Builder::new().name("snapshotter".to_owned()).spawn(move || self.run())
    }

    #[allow(clippy::disallowed_methods, reason = "the thread keeps the time for the driver")]
    fn run(mut self) {
        let started = Instant::now();
        let mut driver =
            SnapshotterDriver::new(self.deps, move || started.elapsed(), background::pauses());
        driver.start(&mut self.raft_node);
        for QueuedCommand { command, permit } in self.inbox {
            drop(permit);
            if !driver.handle(command, &mut self.raft_node) {
                return;
            }
            background::release_pages();
        }
    }
}
