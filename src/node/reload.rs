//! Applies changes to the configuration file on SIGHUP, or as soon as the file changes, and reports
//! a file with which the member could not start again.

use std::{path::Path, sync::Arc, time::Duration};

use actix::Addr;
use tokio::{signal::unix::Signal, task::spawn_blocking, time::sleep};
use tracing::{error, info, warn};

use super::check_files;
use crate::{
    config::{Change, ConfigError, ConfigFile, Reloaded, file::read_text},
    http::server::{HttpServer, SetConnectionLimits},
    service::{ApiContext, overload},
};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// How often missing files are looked for. It is longer than a change takes to be noticed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
const RESTART_FAILS: &str = "the configuration file is invalid; a restart would fail";

/// The text of the file, or why it cannot be read.
type Content = Result<String, ConfigError>;

/// Waits until two consecutive reads find the same content other than `known`, which skips a
/// half-written file. Contents are compared because Kubernetes replaces a symbolic link above the file.
///
/// A file that is not watched may be a pipe, or may have been deleted on purpose. That is no change.
async fn next_content(path: &Path, known: &Content, is_watched: bool) -> Content {
    let mut previous = None;
    loop {
        sleep(WATCH_INTERVAL).await;
        let path = path.to_owned();
        let read = spawn_blocking(move || (is_watched || path.is_file()).then(|| read_text(&path)));
        match read.await.unwrap_or_default() {
            Some(content) if previous.as_ref() == Some(&content) && content != *known => {
                return content;
            }
            content => previous = content,
        }
    }
}

/// Reloads `file` on each SIGHUP and, with `watch-config-file`, after each change. Certificates are
/// reloaded separately.
///
/// Without that option, a change is only checked. `systemctl reload` sends no signal if the file is
/// invalid, so the member would not notice otherwise.
pub(super) async fn on_hangup(
    mut hangup: Signal,
    file: Option<ConfigFile>,
    api: Arc<ApiContext>,
    server: Addr<HttpServer>,
) {
    let is_watched = api.settings.watch_config_file;
    let Some(mut file) = file else {
        if is_watched {
            warn!("option watch-config-file has no effect: config-file is not set");
        }
        while hangup.recv().await.is_some() {
            info!("no configuration file to reload; flags and variables require a restart");
        }
        return;
    };
    let path = file.path();
    // Exactly what was last examined, so that no edit after that is missed.
    let mut known = Ok(file.last_valid_text().get());
    let mut lacks_files = false;
    loop {
        let (content, is_reload) = tokio::select! {
            signal = hangup.recv() => if signal.is_some() { (None, true) } else { return },
            content = next_content(&path, &known, is_watched) => (Some(content), is_watched),
            // They may be installed after the edit.
            () = sleep(RECHECK_INTERVAL), if lacks_files => (Some(known.clone()), false),
        };
        let is_recheck = content.as_ref() == Some(&known);
        let examined = spawn_blocking(move || {
            let content = content.unwrap_or_else(|| read_text(&file.path()));
            let result = content.clone().and_then(|text| examine(&mut file, &text, is_reload));
            (result, content, file)
        });
        // This fails if the runtime is shutting down.
        let Ok((result, content, same_file)) = examined.await else { return };
        (known, file) = (content, same_file);
        lacks_files = matches!(result, Ok((_, Err(_))));
        api.monitoring.metrics.config_file_invalid.set((lacks_files || result.is_err()).into());
        match result {
            Ok((reloaded, files)) => {
                if let Some(reloaded) = reloaded {
                    apply(&reloaded, &api, &server).await;
                }
                if !is_recheck && let Err(error) = files {
                    warn!(error, "{RESTART_FAILS}");
                }
            }
            Err(error) if is_reload => {
                error!(%error, "configuration reload failed; nothing was changed");
            }
            Err(error) => warn!(%error, "{RESTART_FAILS}"),
        }
    }
}

/// Validates a text, and takes it over if `is_reload`. Also returns whether the files that it names
/// can be used, which only a restart needs. Blocks on file I/O.
fn examine(
    file: &mut ConfigFile,
    text: &str,
    is_reload: bool,
) -> Result<(Option<Reloaded>, Result<(), String>), ConfigError> {
    let files = check_files(&file.check(text)?).map(drop).map_err(|error| error.to_string());
    let reloaded = is_reload.then(|| file.reload(text)).transpose()?;
    if is_reload && files.is_ok() {
        file.last_valid_text().set(text);
    }
    Ok((reloaded, files))
}

async fn apply(reloaded: &Reloaded, api: &ApiContext, server: &Addr<HttpServer>) {
    let Reloaded { config, mailboxes, changes, needs_restart, notices } = reloaded;
    let has_changed = |options: [&str; 2]| changes.iter().any(|it| options.contains(&it.option));
    for mailbox in api.monitoring.metrics.mailboxes() {
        if let Some(&capacity) = mailboxes.get(mailbox.name()) {
            mailbox.resize(capacity);
        }
    }
    api.limits.reconfigure(config);
    api.budgets.configure(config.max_requests_large, config.max_response_bytes);
    if has_changed(["max-connections", "max-connections-per-address"]) {
        let (max, per_address) = (config.max_connections, config.max_connections_per_address);
        _ = server.send(SetConnectionLimits { max, per_address }).await; // fails during shutdown
    }
    // A level that was set over HTTP stays unless the file's level has changed.
    let set_level = || {
        if let Some(telemetry) = &api.monitoring.telemetry
            && has_changed(["log-level", "debug"])
            && let Err(error) = telemetry.set_level(&config.log_level)
        {
            error!(%error, "failed to change the log level");
        }
    };
    // The changes are logged under the more verbose of the old and the new level.
    let is_quiet = !tracing::enabled!(tracing::Level::INFO);
    if is_quiet {
        set_level();
    }
    for notice in notices {
        warn!("{notice}");
    }
    for Change { option, from, to } in changes {
        overload::record_change(api, option);
        info!(option, from, to, "option changed");
    }
    if !needs_restart.is_empty() {
        warn!(options = needs_restart.join(", "), "changed options require a restart");
    }
    info!(changed = changes.len(), "reloaded configuration");
    if !is_quiet {
        set_level();
    }
}
