//! The startup steps that `serve` and `proxy` share: loading the configuration and setting up
//! logging.

use std::ffi::OsString;
use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use super::data_owner::DataOwner;
use super::{StdStreams, panics, version};
use crate::config::env::Variables;
use crate::config::flags::{self, ParsedArgs};
use crate::config::{self, Config, ConfigError, ExitStatus, LoadedConfig, ProxyMode, UnusedFile};
use crate::node::{self, holds_store};
use crate::telemetry::{self, Telemetry};

/// How long a new member waits for its own host name to resolve, as in etcd.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the last valid text of the configuration file to a process that has replaced itself.
pub(super) const LAST_VALID_VARIABLE: &str = "_CALLBOARD_LAST_VALID_CONFIG";

/// Builds the configuration from the command line and the environment. After printing help, the
/// version, the result of `--check-config` or an error, it returns the exit status as `Err`.
/// `readonly` is set for `callboard proxy`: it makes the process a proxy and selects read-only
/// mode.
pub(super) fn load_config(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    help: &dyn Fn(flags::HelpLength) -> String,
    readonly: Option<bool>,
    streams: &mut StdStreams<'_>,
) -> Result<LoadedConfig, u8> {
    let (mut notices, mut is_check) = (Vec::new(), false);
    let environment: Vec<_> = environment.into_iter().collect();
    // systemd sets this variable for the commands of a reload.
    let main_pid = environment.iter().find(|(name, _)| name == "MAINPID");
    let main_pid = main_pid.and_then(|(_, pid)| pid.to_str()?.parse().ok());
    let last_valid = environment.iter().find(|(name, _)| name == LAST_VALID_VARIABLE);
    let last_valid = last_valid.and_then(|(_, text)| Some(text.to_str()?.to_owned()));
    let loaded = match flags::parse(args) {
        Ok(ParsedArgs::Help(length)) => {
            streams.print(&help(length));
            return Err(0);
        }
        Ok(ParsedArgs::Version) => {
            streams.print(&version());
            return Err(0);
        }
        Ok(ParsedArgs::Run(mut flags)) => {
            is_check = flags.is_check;
            if let Some(is_readonly) = readonly {
                flags.set_proxy(is_readonly);
            }
            Variables::new(environment).and_then(|variables| {
                let loaded = config::read(&flags, &variables, &mut notices);
                // No operator has asked for such a start, and none may be there to repair it.
                let Some(text) = last_valid else { return loaded };
                let error = match &loaded {
                    Ok(new) => node::check_files(&new.config).err().map(|it| it.to_string()),
                    Err(error) => Some(error.to_string()),
                };
                let Some(error) = error else { return loaded };
                notices = vec![format!("using the last valid configuration: {error}")];
                config::read_with_text(&flags, &variables, text, &mut notices)
            })
        }
        Err(error) => Err(error),
    };
    match loaded {
        Ok(loaded) if is_check => Err(check(&loaded, main_pid, streams)),
        Ok(loaded) => Ok(LoadedConfig { sources: loaded.sources.with_unit(), ..loaded }),
        Err(error) => {
            streams.print_error_with_notices(&notices, &error);
            Err(error.exit_status().code())
        }
    }
}

/// Checks the rules for a member that has no data.
fn verify_new_member(loaded: &LoadedConfig) -> Result<(), ConfigError> {
    let LoadedConfig { config, ignored_directories, .. } = loaded;
    if !holds_store(&config.data_dir)
        && let Some(ignored) = ignored_directories.iter().find(|it| holds_store(&it.path))
    {
        return Err(ConfigError::IgnoredStore {
            advice: ignored.advice.clone(),
            existing: ignored.path.clone(),
            data_dir: config.data_dir.clone(),
        });
    }
    match DataOwner::of_dir(&config.data_dir) {
        DataOwner::None => config::verify_bootstrap(config),
        _ => Ok(()), // only a member without data uses the `initial-*` options
    }
}

/// Like [`verify_new_member`], but waits for the member's DNS record, which often appears only
/// after its container has started.
#[allow(clippy::disallowed_methods, reason = "runs before any actor or runtime exists")]
pub(super) fn verify_new_member_with_retries(
    loaded: &LoadedConfig,
    streams: &mut StdStreams<'_>,
) -> Result<(), ConfigError> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    loop {
        match verify_new_member(loaded) {
            Err(error @ ConfigError::Unresolved { .. }) if Instant::now() < deadline => {
                streams.print_error(format_args!("notice: {error}; retrying"));
                thread::sleep(RESOLVE_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Checks what startup would check before it opens the data directory or a port, and prints the
/// result. `main_pid` is the member that is about to be reloaded. Returns the exit status.
fn check(loaded: &LoadedConfig, main_pid: Option<u32>, streams: &mut StdStreams<'_>) -> u8 {
    let LoadedConfig { config, notices, .. } = loaded;
    if config.proxy == ProxyMode::Off
        && let Err(error) = verify_new_member(loaded)
    {
        streams.print_error_with_notices(notices, &error);
        return error.exit_status().code();
    }
    let file_notices = match node::check_files(config) {
        Ok(notices) => notices,
        Err(error) => {
            streams.print_error_with_notices(notices, &error);
            return ExitStatus::Failure.code();
        }
    };
    if let Some(unused) = main_pid.and_then(|pid| UnusedFile::find(pid, &loaded.sources)) {
        if unused.is_error {
            streams.print_error_with_notices(notices, &unused);
            return ExitStatus::Failure.code();
        }
        streams.print(&format!("notice: {unused}\n"));
    }
    let notices = notices.iter().chain(&file_notices).map(|notice| format!("notice: {notice}\n"));
    streams.print(&notices.chain(["The configuration is valid.\n".to_owned()]).collect::<String>());
    0
}

/// Sets up logging, logs the notices and calls `run`. Returns the exit status.
pub(super) fn with_logging<E: Display>(
    loaded: LoadedConfig,
    streams: &mut StdStreams<'_>,
    run: impl FnOnce(&Config, Telemetry) -> Result<(), E>,
) -> u8 {
    let LoadedConfig { config, notices, .. } = loaded;
    let telemetry = match Telemetry::init(&config) {
        Ok(telemetry) => telemetry,
        Err(error) => {
            streams.print_error_with_notices(&notices, error);
            return ExitStatus::Failure.code();
        }
    };
    panics::log_and_abort();
    if let Some(bytes) = config.memory_limit {
        crate::memory::set_memory_limit(bytes as u64);
    }
    for notice in &notices {
        tracing::warn!("{notice}");
    }
    let status = match run(&config, telemetry) {
        Ok(()) => 0,
        Err(error) => {
            tracing::error!(%error, "stopped");
            ExitStatus::Failure.code()
        }
    };
    telemetry::flush();
    status
}
