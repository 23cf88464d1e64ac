//! Signals: SIGTERM and SIGINT stop the member, SIGUSR1 takes a snapshot, SIGHUP reloads
//! certificates and the configuration file.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives the signals that the member handles, except SIGHUP.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    snapshot: Signal,
}

impl Signals {
    /// Installs handlers for all signals, so that they no longer terminate the process. Each element
    /// of the second value receives SIGHUP.
    pub fn listen() -> io::Result<(Signals, [Signal; 2])> {
        let signals = Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            snapshot: signal(SignalKind::user_defined1())?,
        };
        Ok((signals, [signal(SignalKind::hangup())?, signal(SignalKind::hangup())?]))
    }

    /// Waits for SIGTERM or SIGINT and returns its name. Calls `snapshot` on each SIGUSR1.
    pub async fn wait(&mut self, snapshot: impl Fn()) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.snapshot.recv() => snapshot(),
            }
        }
    }
}
