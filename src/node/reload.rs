//! Applies changes to the configuration file on SIGHUP.

use std::sync::Arc;

use actix::Addr;
use tokio::signal::unix::Signal;
use tracing::{error, info, warn};

use crate::{
    config::{Change, ConfigFile, Reloaded},
    http::server::{HttpServer, SetConnectionLimits},
    service::{ApiContext, overload},
};

/// Reloads `file` on each SIGHUP. Certificates are reloaded separately.
pub(super) async fn on_hangup(
    mut hangup: Signal,
    file: Option<ConfigFile>,
    api: Arc<ApiContext>,
    server: Addr<HttpServer>,
) {
    let Some(mut file) = file else {
        while hangup.recv().await.is_some() {
            info!("no configuration file to reload; flags and variables require a restart");
        }
        return;
    };
    while hangup.recv().await.is_some() {
        let read = tokio::task::spawn_blocking(move || (file.reload(), file));
        let Ok((result, same_file)) = read.await else { return }; // the runtime is shutting down
        file = same_file;
        match result {
            Ok(reloaded) => apply(&reloaded, &api, &server).await,
            Err(error) => error!(%error, "configuration reload failed; nothing was changed"),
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
