//! Reloads certificates at runtime, when their files change or on SIGHUP. SIGHUP does not terminate
//! the process.

use std::{sync::Arc, time::Duration};

use tokio::{
    signal::unix::Signal,
    time::{MissedTickBehavior, interval},
};

use super::{ReloadableConfig, ReloadingConfig};

/// How often files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reloads certificates from their files. Both methods block on file I/O.
pub trait CertificateReloader: Send + Sync {
    /// Reloads the files if any has changed.
    fn reload_if_changed(&self);
    /// Reloads the files unconditionally.
    fn reload(&self);
}

impl<S: ReloadableConfig> CertificateReloader for ReloadingConfig<S> {
    fn reload_if_changed(&self) {
        ReloadingConfig::reload_if_changed(self);
    }

    fn reload(&self) {
        ReloadingConfig::reload(self);
    }
}

/// Runs all reloaders, in order, when files change and on SIGHUP. Never returns.
///
/// The caller creates `hangup` before first loading the certificates, so that no signal is missed.
pub async fn watch_certificates(reloaders: Vec<Arc<dyn CertificateReloader>>, mut hangup: Signal) {
    let mut poll = interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_hangup = tokio::select! {
            _ = poll.tick(), if !reloaders.is_empty() => false,
            _ = hangup.recv() => true,
        };
        if reloaders.is_empty() {
            continue;
        }
        let reloaders = reloaders.clone();
        let reload = move || {
            for reloader in &reloaders {
                if is_hangup { reloader.reload() } else { reloader.reload_if_changed() }
            }
        };
        _ = tokio::task::spawn_blocking(reload).await;
    }
}
