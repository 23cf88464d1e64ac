//! Keeps the names of this member's watchers across restarts.

use std::{sync::Arc, time::Duration};

use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::boot::LockedDir;
use crate::{service::ApiContext, storage::watchers_record};

/// The shortest pause after a change of the names, and the pause for each name.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_PER_NAME: Duration = Duration::from_micros(200);
/// How often to look for watchers that no longer count.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// Loads the names, and starts the task that stores their changes.
pub(super) fn start(locked: &LockedDir, api: &Arc<ApiContext>) {
    let (disk, path) = (locked.shared_disk(), locked.dir.peers().join(watchers_record::FILE_NAME));
    let (api, member) = (Arc::clone(api), api.published.identity.member_id);
    let mut stored = watchers_record::load(&*disk, &path, member);
    api.monitoring.remembered_names.restore_own(stored.clone());
    let mut changes = api.monitoring.watchers.name_changes();
    actix::spawn(async move {
        loop {
            if stored.is_empty() {
                _ = changes.changed().await;
            } else {
                _ = timeout(EXPIRY_INTERVAL, changes.changed()).await;
            }
            let (api, disk, path) = (Arc::clone(&api), Arc::clone(&disk), path.clone());
            let store = move || {
                let list = api.monitoring.remembered_names.list(&api.monitoring.watchers);
                let names = list.to_stored();
                // A member that stops closes the requests of watchers that are still running.
                if names != stored && !api.shutdown.is_triggered() {
                    match watchers_record::store(&*disk, &path, member, names.clone()) {
                        Ok(()) => stored = names,
                        Err(error) => tracing::debug!(%error, "cannot record the named watchers"),
                    }
                }
                (stored, list.count())
            };
            let Ok((names, count)) = spawn_blocking(store).await else { return };
            stored = names;
            sleep(PAUSE + PAUSE_PER_NAME * count as u32).await;
        }
    });
}
