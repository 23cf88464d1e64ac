//! Applies changes to the configuration file on SIGHUP, or as soon as the file changes, and reports
//! a file with which the member could not start again.

use std::{path::Path, sync::Arc, time::Duration};

use actix::Addr;
use tokio::{signal::unix::Signal, task::spawn_blocking, time::sleep};
use tracing::{error, info, warn};

use crate::{
    config::{Change, ConfigError, ConfigFile, Reloaded, file::read_text},
    http::server::{HttpServer, SetConnectionLimits},
    service::{ApiContext, overload},
};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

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
    loop {
        let changed = tokio::select! {
            signal = hangup.recv() => if signal.is_some() { None } else { return },
            content = next_content(&path, &known, is_watched) => Some(content),
        };
        let is_reload = is_watched || changed.is_none();
        let examined = spawn_blocking(move || {
            let content = changed.unwrap_or_else(|| read_text(&file.path()));
            let result = content.clone().and_then(|text| {
                if is_reload {
                    file.reload(&text).map(Some)
                } else {
                    file.check(&text).map(|()| None)
                }
            });
            (result, content, file)
        });
        // This fails if the runtime is shutting down.
        let Ok((result, content, same_file)) = examined.await else { return };
        (known, file) = (content, same_file);
        api.monitoring.metrics.config_file_invalid.set(result.is_err().into());
        match result {
            Ok(Some(reloaded)) => apply(&reloaded, &api, &server).await,
            Ok(None) => {}
            Err(error) if is_reload => {
                error!(%error, "configuration reload failed; nothing was changed");
            }
            Err(error) => warn!(%error, "the configuration file is invalid; a restart would fail"),
        }
    }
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
