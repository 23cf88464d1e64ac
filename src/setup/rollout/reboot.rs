//! Reboots a host, and waits until it is back.

use std::{
    thread,
    time::{Duration, Instant},
};

use callboard_client::error::CommandError;
use callboard_common::platform::{self, BOOT_ID_FILE};

use super::hosts::{HostError, Hosts};
use crate::setup::console::explained;

/// The pause between attempts to log in.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Tells other commands that a host is about to reboot, which removes the file. Its member can
/// remain ready for minutes, while a program delays the shutdown.
pub(super) const MARKER: &str = "/run/callboard-reboot";

/// Creates or removes a host's marker.
pub(super) fn mark(hosts: &mut Hosts, host: &str, is_pending: bool) -> Result<(), HostError> {
    let program = if is_pending { "touch" } else { "rm -f" };
    hosts.run_as_root(host, &format!("{program} {MARKER}"), Duration::ZERO).map(drop)
}

/// Returns whether a host has the marker.
pub(super) fn is_pending(hosts: &mut Hosts, host: &str) -> Result<bool, HostError> {
    Ok(hosts.run(host, &format!("test -e {MARKER}"))?.is_success)
}

/// Fails unless this command can reboot a host and outlive that.
pub(super) fn check_host(hosts: &mut Hosts, host: &str) -> Result<(), CommandError> {
    hosts.run_as_root(host, "true", Duration::ZERO)?;
    let id = boot_id(hosts, host)?;
    if platform::boot().is_some_and(|own| own.id == id) {
        return Err(CommandError::failure("not rebooted, because this command runs on that host")
            .with_hint("run it on another machine, or reboot this one once the others are ready"));
    }
    Ok(())
}

/// Returns the ID that the host's kernel has chosen at its start.
fn boot_id(hosts: &mut Hosts, host: &str) -> Result<String, HostError> {
    let output = hosts.run(host, &format!("cat {BOOT_ID_FILE}"))?;
    if output.is_success {
        Ok(output.text)
    } else {
        Err(HostError::Rejected(CommandError::failure(output.text)))
    }
}

/// Reboots a host, and waits until it is back. Unless the error is [`HostError::Rejected`], the
/// reboot may have begun.
pub(super) fn run(hosts: &mut Hosts, host: &str, wait: Duration) -> Result<(), HostError> {
    let before = boot_id(hosts, host)?;
    // The reboot may end the connection before the command's status arrives.
    if let Err(error @ HostError::Rejected(_)) =
        hosts.run_as_root(host, "systemctl reboot", Duration::ZERO)
    {
        return Err(error);
    }
    await_boot(hosts, host, &before, wait)
}

/// Waits until a host accepts a login, and has another boot ID than `before`.
#[allow(clippy::disallowed_methods, reason = "a host does not announce its return")]
fn await_boot(
    hosts: &mut Hosts,
    host: &str,
    before: &str,
    wait: Duration,
) -> Result<(), HostError> {
    let started = Instant::now();
    loop {
        hosts.disconnect(host);
        thread::sleep(POLL_INTERVAL);
        let cause = match boot_id(hosts, host) {
            Ok(id) if id != before => return Ok(()),
            Ok(_) => "it has not shut down".to_owned(),
            Err(error) => explained(error.into()),
        };
        if started.elapsed() >= wait {
            let message = format!("the host is not back after {}s: {cause}", wait.as_secs());
            let error = CommandError::failure(message).with_hint("--wait raises the time limit");
            return Err(HostError::Unreachable(error));
        }
    }
}
