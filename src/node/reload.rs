//! Applies changes to the configuration file on SIGHUP, or as soon as the file changes.

use std::{fs, path::PathBuf, sync::Arc, time::Duration};

use actix::Addr;
use tokio::{signal::unix::Signal, task::spawn_blocking, time::sleep};
use tracing::{error, info, warn};

use crate::{
    config::{Change, ConfigFile, Reloaded},
    http::server::{HttpServer, SetConnectionLimits},
    service::{ApiContext, overload},
};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Detects changes to a file by its content, because Kubernetes replaces a symbolic link above the file.
struct FileWatcher {
    path: PathBuf,
    /// The content at the last change; `None` if the file was unreadable. It is `None` at first too,
    /// because the file may have changed since the member read it.
    content: Option<Vec<u8>>,
}

impl FileWatcher {
    /// Waits until two consecutive reads find the same new content, which skips a half-written file.
    async fn changed(&mut self) {
        let mut previous = self.content.clone();
        loop {
            sleep(WATCH_INTERVAL).await;
            let path = self.path.clone();
            let content = spawn_blocking(|| fs::read(path).ok()).await.unwrap_or_default();
            if content == previous && content != self.content {
                self.content = content;
                return;
            }
            previous = content;
        }
    }
}

/// Reloads `file` on each SIGHUP and, with `watch-config-file`, after each change. Certificates are
/// reloaded separately.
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
    let mut watcher = FileWatcher { path: file.path(), content: None };
    loop {
        tokio::select! {
            signal = hangup.recv() => if signal.is_none() { return },
            () = watcher.changed(), if is_watched => {}
        }
        let read = spawn_blocking(move || (file.reload(), file));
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
