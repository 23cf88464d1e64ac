//! Handles termination signals for commands that must clean up before exiting.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGINT and SIGTERM, overriding their default of terminating the process.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

/// A signal that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// SIGINT, for example from Ctrl-C. The terminal also sends it to the command's subprocesses.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

impl StopSignals {
    /// Installs the handlers.
    pub fn new() -> io::Result<StopSignals> {
        Ok(StopSignals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }
}
