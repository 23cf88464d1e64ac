//! The startup steps that `serve` and `proxy` share: loading the configuration and setting up
//! logging.

use std::ffi::OsString;
use std::fmt::Display;

use super::data_owner::DataOwner;
use super::{StdStreams, version};
use crate::config::env::Variables;
use crate::config::flags::{self, ParsedArgs};
use crate::config::{self, Config, ConfigSources, ExitStatus, LoadedConfig, ProxyMode};
use crate::node;
use crate::telemetry::Telemetry;

/// Builds the configuration from the command line and the environment. After printing help, the
/// version, the result of `--check-config` or an error, it returns the exit status as `Err`.
/// `readonly` is set for `callboard proxy`: it makes the process a proxy and selects read-only
/// mode.
pub(super) fn load_config(
    args: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
    help: &dyn Fn() -> String,
    readonly: Option<bool>,
    streams: &mut StdStreams<'_>,
) -> Result<LoadedConfig, u8> {
    let (mut notices, mut is_check, mut sources) = (Vec::new(), false, ConfigSources::default());
    let config = match flags::parse(args) {
        Ok(ParsedArgs::Help) => {
            streams.print(&help());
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
                sources = ConfigSources::of(&flags, &variables).with_unit();
                config::read(&flags, &variables, &mut notices)
            })
        }
        Err(error) => Err(error),
    };
    match config {
        Ok((config, _)) if is_check => Err(check(&config, &notices, streams)),
        Ok((config, file)) => Ok(LoadedConfig { config, notices, file, sources }),
        Err(error) => {
            streams.print_error_with_notices(&notices, &error);
            Err(error.exit_status().code())
        }
    }
}

/// Checks what startup would check before it opens the data directory or a port, and prints the
/// result. Returns the exit status.
fn check(config: &Config, notices: &[String], streams: &mut StdStreams<'_>) -> u8 {
    let is_new_member = config.proxy.mode == ProxyMode::Off
        && DataOwner::of_dir(&config.data_dir) == DataOwner::None;
    if is_new_member && let Err(error) = config::verify_bootstrap(config) {
        streams.print_error_with_notices(notices, &error);
        return error.exit_status().code();
    }
    if let Err(error) = node::check_files(config) {
        streams.print_error_with_notices(notices, &error);
        return ExitStatus::Failure.code();
    }
    let notices = notices.iter().map(|notice| format!("notice: {notice}\n"));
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
    for notice in &notices {
        tracing::warn!("{notice}");
    }
    match run(&config, telemetry) {
        Ok(()) => 0,
        Err(error) => {
            tracing::error!(%error, "stopped");
            ExitStatus::Failure.code()
        }
    }
}
