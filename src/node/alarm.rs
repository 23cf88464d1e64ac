//! Keeps the cause of this member's NOSPACE alarm across restarts.

use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::boot::LockedDir;
use crate::{service::ApiContext, storage::alarm_record};

/// Loads the cause, and starts the task that stores its changes.
pub(super) fn start(locked: &LockedDir, api: &Arc<ApiContext>) {
    let (disk, path) = (locked.shared_disk(), locked.dir.peers().join(alarm_record::FILE_NAME));
    let (api, member) = (Arc::clone(api), api.published.identity.member_id);
    let mut cause = alarm_record::load(&*disk, &path, member);
    api.quota.resume_alarm(cause);
    actix::spawn(async move {
        loop {
            cause = api.quota.next_alarm_cause(cause).await;
            let (disk, path) = (Arc::clone(&disk), path.clone());
            let stored = spawn_blocking(move || alarm_record::store(&*disk, &path, member, cause));
            if let Ok(Err(error)) = stored.await {
                tracing::warn!(%error, "cannot record the cause of the NOSPACE alarm");
            }
        }
    });
}
