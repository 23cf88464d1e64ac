//! `callboard serve`: loads the configuration, sets up logging and runs a member. With `--proxy`,
//! or if the data directory belongs to a proxy, it runs a proxy instead.

use std::{
    env, ffi::OsString, io, os::unix::process::CommandExt as _, path::Path, process::Command,
};

use callboard_common::{file_owner, platform};

use super::data_owner::{DataOwner, ownership_hint};
use super::proxy::{self, ProxyError};
use super::startup::{
    LAST_VALID_VARIABLE, load_config, verify_new_member_with_retries, with_logging,
};
use super::{StdStreams, help};
use crate::config::{Config, ConfigFile, ConfigSources, LastValidText, ProxyMode};
use crate::node::{self, RunOutcome};
use crate::telemetry::{self, Telemetry};

/// Set for a process that has replaced itself.
const RESTARTED_VARIABLE: &str = "_CALLBOARD_RESTARTED";
/// Passes on the name of such a process, which the kernel would derive from the path of the binary.
const NAME_VARIABLE: &str = "_CALLBOARD_PROCESS_NAME";
/// A process cannot start with a variable of 128 KiB.
const VARIABLE_BYTES_MAX: usize = 120 << 10;

/// Why `serve` stopped.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("{error}{hint}")]
    Member { error: Box<node::RunError>, hint: String },
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error("cannot restart the process: {0}")]
    Restart(io::Error),
}

pub(super) fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let mut loaded = match load_config(args, environment, &help::of_serve, None, streams) {
        Ok(loaded) => loaded,
        Err(code) => return code,
    };
    // The option was meant for the operator's start. Members may have been added since then.
    if env::var_os(RESTARTED_VARIABLE).is_some() {
        loaded.config.force_new_cluster = false;
    }
    if let Ok(name) = env::var(NAME_VARIABLE) {
        platform::set_process_name(&name);
    }
    // As in etcd, the data directory takes precedence over the flag.
    let mode = loaded.config.proxy;
    match (DataOwner::of_dir(&loaded.config.data_dir), mode) {
        (DataOwner::Both, _) => return proxy::report_ambiguous_data_dir(&loaded, streams),
        (DataOwner::Proxy, ProxyMode::Off) => {
            loaded.notices.push(
                "running as a proxy because the data directory belongs to a proxy".to_owned(),
            );
            loaded.config.proxy = ProxyMode::On;
        }
        (DataOwner::Member, ProxyMode::On | ProxyMode::ReadOnly) => {
            loaded.notices.push(
                "option proxy has no effect: the data directory belongs to a member".to_owned(),
            );
            loaded.config.proxy = ProxyMode::Off;
        }
        (DataOwner::None | DataOwner::Proxy, _) | (DataOwner::Member, ProxyMode::Off) => {}
    }
    if loaded.config.proxy == ProxyMode::Off
        && let Err(error) = verify_new_member_with_retries(&loaded, streams)
    {
        streams.print_error_with_notices(&loaded.notices, &error);
        return error.exit_status().code();
    }
    file_owner::follow(&loaded.config.data_dir);
    let (file, sources) = (loaded.file.take(), loaded.sources.clone());
    with_logging(loaded, streams, |config, telemetry| serve(config, file, &sources, telemetry))
}

fn serve(
    config: &Config,
    file: Option<ConfigFile>,
    sources: &ConfigSources,
    telemetry: Telemetry,
) -> Result<(), ServeError> {
    if config.proxy != ProxyMode::Off {
        return Ok(proxy::run_for_members(config, telemetry)?);
    }
    let failed = |error| {
        let hint = ownership_hint(&config.data_dir).unwrap_or_default();
        ServeError::Member { error: Box::new(error), hint }
    };
    let last_valid = file.as_ref().map(ConfigFile::last_valid_text);
    match node::run(config, file, sources, telemetry).map_err(failed)? {
        RunOutcome::Stopped => Ok(()),
        RunOutcome::Restart => Err(ServeError::Restart(restart(last_valid.as_ref()))),
        RunOutcome::Proxy(urls) => Ok(proxy::run_for_full_cluster(config, &urls)?),
    }
}

/// Replaces this process with a new one that has the same ID and arguments. Returns only on failure.
fn restart(last_valid: Option<&LastValidText>) -> io::Error {
    telemetry::flush();
    let last_valid = last_valid.map(LastValidText::get);
    let last_valid =
        last_valid.filter(|text| text.len() <= VARIABLE_BYTES_MAX && !text.contains('\0'));
    let exec = |binary: &Path| {
        let (mut command, mut args) = (Command::new(binary), env::args_os());
        command.envs(platform::process_name().map(|name| (NAME_VARIABLE, name)));
        command.envs(last_valid.as_ref().map(|text| (LAST_VALID_VARIABLE, text)));
        command.arg0(args.next().unwrap_or_default()).args(args).env(RESTARTED_VARIABLE, "1").exec()
    };
    // The path is gone if an upgrade has replaced the binary.
    _ = env::current_exe().map(|binary| exec(&binary));
    exec(&platform::own_executable())
}
