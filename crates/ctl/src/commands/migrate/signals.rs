//! The signals that interrupt a migration: SIGINT, SIGTERM and SIGHUP.

use std::{fs, future::pending, io};

use tokio::signal::unix::{SignalKind, signal};

use crate::system::signals::StopSignals;

/// Installs the handlers, and returns a future that completes on the first signal.
pub fn interruption() -> io::Result<impl Future<Output = ()>> {
    let mut stop = StopSignals::new()?;
    // A handler would defeat `nohup`, under which a migration may run for days.
    let hangup = (!is_hangup_ignored()).then(|| signal(SignalKind::hangup())).transpose()?;
    let hangup = async move {
        match hangup {
            Some(mut hangup) => _ = hangup.recv().await,
            None => pending().await,
        }
    };
    Ok(async move {
        tokio::select! {
            _ = stop.next() => {}
            () = hangup => {}
        }
    })
}

fn is_hangup_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // Bit 0 stands for signal 1, which is SIGHUP.
    mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).is_some_and(|it| it & 1 == 1)
}
