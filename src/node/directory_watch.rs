//! Notices when the data or WAL directory is deleted, renamed, unmounted or mounted over.
//!
//! A restart would not find what the member writes afterward, so it must not acknowledge writes.

use std::{path::PathBuf, sync::Arc, time::Duration};

use crate::{
    published::PublishedState,
    storage::{
        disk::{PinnedDisk, RealDisk},
        wal::Wal,
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Checks the directories until the process exits. `wal` is the path of the WAL directory.
///
/// Normally the process exits, so that its supervisor starts it on whatever is at the path now. The
/// only voter stays up read-only if no log is there: it would come back as an empty cluster, and its
/// memory may hold the last copy of the data.
pub(super) async fn watch(disk: Arc<PinnedDisk>, wal: PathBuf, published: Arc<PublishedState>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (disk, wal) = (Arc::clone(&disk), wal.clone());
        let checked = tokio::task::spawn_blocking(move || {
            let path = disk.detached()?.to_owned();
            Some((path, Wal::exists(&RealDisk, &wal).unwrap_or(false)))
        });
        let Ok(detached) = checked.await else { return }; // the runtime is shutting down
        let has_changed = published.disk.set_detached(detached.is_some());
        let Some((path, has_log)) = detached else {
            if has_changed {
                tracing::warn!("the data directory is back at its path; accepting writes");
            }
            continue;
        };
        let is_only_voter =
            published.state.load().membership().voters().eq([published.identity.member_id]);
        if has_log || !is_only_voter {
            tracing::error!(
                path = %path.display(),
                "a directory of this member was deleted, moved or mounted over; exiting"
            );
            std::process::exit(1);
        }
        if has_changed {
            tracing::error!(
                path = %path.display(),
                "a directory of this member was deleted, moved or mounted over; rejecting writes. \
                 Put it back, or run `callboard snapshot save` before you stop this member"
            );
        }
    }
}
