//! `callboard setup agent`: carries out one request of `setup apply` on a host.

use std::{
    io,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use callboard_client::error::CommandError;

use super::{
    checks,
    installation::Installation,
    probe,
    service::{POLL_INTERVAL, Service, with_log},
};
use crate::{
    config::PACKAGED_FILE,
    setup::{
        console::Console,
        member_files::MemberFiles,
        protocol::{
            Action, AgentError, DataIds, GREETING, Request, ServiceState, StoredData,
            encode_response,
        },
    },
};

/// Reads a request from the last line of the standard input, and prints the response.
pub fn run_agent(console: &mut Console<'_>) -> Result<(), CommandError> {
    console.print(GREETING);
    // `sudo` leaves a password that it has not needed in the input.
    let line = io::stdin().lines().map_while(Result::ok).last().unwrap_or_default();
    let request = serde_json::from_str(&line).map_err(|_| {
        CommandError::input("unknown request; install the workstation's release on this host")
    })?;
    console.print(match request {
        Request::Plan { files, overwrite } => {
            let plan = Installation::prepare(&files, overwrite).map(|it| it.plan);
            encode_response(&plan.map_err(AgentError::from))
        }
        Request::Install { files, overwrite, changes, action, skips_reload } => {
            encode_response(&install(&files, overwrite, &changes, action, skips_reload))
        }
        Request::AwaitReady { seconds } => {
            encode_response(&await_ready(Duration::from_secs(seconds)).map_err(AgentError::from))
        }
    });
    Ok(())
}

fn install(
    files: &MemberFiles,
    overwrite: bool,
    changes: &[String],
    action: Action,
    skips_reload: bool,
) -> Result<(), AgentError> {
    let installation = Installation::prepare(files, overwrite)?;
    if installation.plan.changes != changes {
        return Err(CommandError::failure("the host's files have changed meanwhile").into());
    }
    Ok(installation.run(action, skips_reload)?)
}

#[allow(clippy::disallowed_methods, reason = "systemctl reports no events")]
fn await_ready(timeout: Duration) -> Result<DataIds, CommandError> {
    let started = Instant::now();
    let config = checks::load(&Service::inspect()?, Path::new(PACKAGED_FILE))?.config;
    loop {
        let reason = match Service::inspect()?.state() {
            ServiceState::Stopped => return Err(CommandError::failure("the service is stopped")),
            ServiceState::Failed => {
                return Err(with_log(CommandError::failure("the member has exited")));
            }
            ServiceState::Starting => "it is still starting".to_owned(),
            ServiceState::Active => {
                match (probe::check_readiness(&config), checks::stored_data(&config)) {
                    (Ok(()), StoredData::Of(ids)) => return Ok(ids),
                    (Ok(()), _) => format!("{} does not have its data", config.data_dir.display()),
                    (Err(error), _) => error.message,
                }
            }
        };
        if started.elapsed() >= timeout {
            return Err(with_log(CommandError::failure(format!(
                "the member is not ready: {reason}"
            ))));
        }
        thread::sleep(2 * POLL_INTERVAL);
    }
}
