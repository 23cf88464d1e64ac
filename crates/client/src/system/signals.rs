//! Handles termination signals for commands that must clean up before exiting.

use std::{collections::VecDeque, io, os::unix::net::UnixStream, thread};

use callboard_common::platform::ignored_signals;
use rustix::process::{Signal, getpid};
use signal_hook::iterator::{Signals, backend::SignalDelivery, exfiltrator::WithRawSiginfo};

/// The signals that users and service managers send, and that terminate a process by default.
const TERMINATING: [Signal; 7] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::ALARM,
    Signal::USR1,
    Signal::USR2,
];

/// Receives signals, overriding their default of terminating the process.
pub struct StopSignals {
    delivery: SignalDelivery<tokio::net::UnixStream, WithRawSiginfo>,
    received: VecDeque<StopSignal>,
}

/// A signal that was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopSignal {
    pub kind: Signal,
    /// Whether the signal came from a key such as Ctrl-C. The terminal sends such a signal to the
    /// whole foreground process group.
    pub is_from_keyboard: bool,
}

impl StopSignal {
    /// Whether the signal asks a program to exit. Programs commonly use the others to reload their
    /// configuration or reopen their logs.
    pub fn is_exit_request(self) -> bool {
        [Signal::INT, Signal::QUIT, Signal::TERM].contains(&self.kind)
    }

    /// Terminates this process as if it had not handled the signal. A shell ends a loop only if its
    /// command was terminated by SIGINT, whatever the exit status.
    pub fn terminate_process(self) -> ! {
        // The kernel does not deliver unhandled signals to PID 1.
        if !getpid().is_init() {
            _ = signal_hook::low_level::emulate_default_handler(self.kind.as_raw());
        }
        std::process::exit(128 + self.kind.as_raw())
    }
}

impl StopSignals {
    /// Handles SIGINT and SIGTERM.
    pub fn new() -> io::Result<StopSignals> {
        StopSignals::handling([Signal::INT, Signal::TERM])
    }

    /// Handles the signals in `always`, and every other terminating signal that is not ignored. An
    /// ignored signal stays ignored for subprocesses too, which `nohup` relies on.
    pub fn all(always: &[Signal]) -> io::Result<StopSignals> {
        StopSignals::handling(terminating_signals(always))
    }

    fn handling(signals: impl IntoIterator<Item = Signal>) -> io::Result<StopSignals> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        let reader = tokio::net::UnixStream::from_std(reader)?;
        let signals = signals.into_iter().map(Signal::as_raw);
        let delivery = SignalDelivery::with_pipe(reader, writer, WithRawSiginfo, signals)?;
        Ok(StopSignals { delivery, received: VecDeque::new() })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> StopSignal {
        loop {
            if let Some(signal) = self.try_next() {
                return signal;
            }
            let reader = self.delivery.get_read();
            _ = reader.readable().await;
            _ = reader.try_read(&mut [0; 64]);
        }
    }

    /// Returns a signal that has already arrived.
    pub fn try_next(&mut self) -> Option<StopSignal> {
        self.received.extend(self.delivery.pending().filter_map(|info| {
            let kind = Signal::from_named_raw(info.si_signo)?;
            // The code is positive only if the sender is the kernel.
            let is_from_keyboard = info.si_code > 0 && [Signal::INT, Signal::QUIT].contains(&kind);
            Some(StopSignal { kind, is_from_keyboard })
        }));
        self.received.pop_front()
    }

    /// Discards the signals that have already arrived. Returns whether there were any.
    pub fn clear(&mut self) -> bool {
        std::iter::from_fn(|| self.try_next()).count() > 0
    }
}

/// Calls `clean_up` on another thread before a signal terminates the process. This is for commands
/// that block, and so cannot wait for [`StopSignals`].
pub fn before_termination(clean_up: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let mut signals = Signals::new(terminating_signals(&[]).map(Signal::as_raw))?;
    let wait = move || {
        if let Some(kind) = signals.forever().find_map(Signal::from_named_raw) {
            clean_up();
            StopSignal { kind, is_from_keyboard: false }.terminate_process();
        }
    };
    thread::Builder::new().spawn(wait).map(drop)
}

/// Returns the terminating signals that are in `always` or are not ignored.
fn terminating_signals(always: &[Signal]) -> impl Iterator<Item = Signal> {
    let ignored = ignored_signals();
    let is_ignored = move |signal: &Signal| ignored & (1 << (signal.as_raw() - 1)) != 0;
    TERMINATING.into_iter().filter(move |kind| always.contains(kind) || !is_ignored(kind))
}
