//! `callboard setup agent`: carries out one request of `setup apply` or `setup restore` on a host.

use std::{
    io::{self, Write as _},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use callboard_client::error::CommandError;
use callboard_common::platform::own_executable;

use super::{
    checks,
    installation::Installation,
    installed::installed_path,
    probe,
    recovery::{self, ReadSource},
    service::{POLL_INTERVAL, Service, with_log},
};
use crate::{
    config::PACKAGED_FILE,
    setup::{
        console::Console,
        files,
        member_files::{ENVIRONMENT, MemberFiles},
        protocol::{
            Action, AgentError, DataIds, GREETING, Request, ServiceState, StoredData,
            encode_response,
        },
        recovery_protocol::Source,
    },
};

/// Reads a request from the last line of the standard input, and prints the response.
/// `has_service_environment` is whether another agent has started this one with the unit's variables.
pub fn run_agent(
    has_service_environment: bool,
    read_source: ReadSource,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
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
        Request::Recover { files, overwrite, step } => {
            if matches!(step.source(), Some(Source::Backup(..))) && !has_service_environment {
                return repeat_in_service_environment(&line, &files);
            }
            recovery::respond(&files, overwrite, &step, read_source)
        }
    });
    Ok(())
}

/// Passes a request to an agent that has the variables of the member's next start, such as the
/// credentials for a bucket.
fn repeat_in_service_environment(request: &str, new: &MemberFiles) -> Result<(), CommandError> {
    let service = Service::inspect()?;
    let variables = service.variables(|path| {
        if path == installed_path(ENVIRONMENT) {
            Ok(new.others.get(ENVIRONMENT).cloned())
        } else {
            files::read_if_exists(path)
        }
    })?;
    let mut agent = Command::new(own_executable());
    agent.args(["setup", "agent", "--has-service-environment"]).stdin(Stdio::piped());
    agent.envs(service.home().map(|home| ("HOME", home))).envs(variables);
    let status = agent.spawn().and_then(|mut agent| {
        let written = writeln!(agent.stdin.take().expect("it is piped"), "{request}");
        agent.wait().and_then(|status| written.map(|()| status))
    });
    match status.map_err(|error| CommandError::io("cannot run the agent", &error))? {
        status if status.success() => Ok(()),
        status => Err(CommandError::failure(format!("the agent has ended with {status}"))),
    }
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
