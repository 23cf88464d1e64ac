//! Notices when the data or WAL directory is deleted, renamed, unmounted or mounted over.
//!
//! A restart would not find what the member writes afterward, so it must not acknowledge writes.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use actix::Addr;

use crate::{
    actors::raft_node::{TransferLeadership, actor::RaftNode},
    published::PublishedState,
    storage::{
        disk::{PinnedDisk, RealDisk},
        wal::Wal,
    },
};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a leader keeps its role. By then, followers that are affected too have exited.
const TRANSFER_DELAY: Duration = Duration::from_secs(1);

/// Starts a thread that checks the directories until RaftNode stops. `wal` is the path of the WAL directory.
///
/// The process exits, so that its supervisor starts it on whatever is at the path now. If no log is
/// there, it does so only once another member is the leader, and is read-only until then: its memory
/// may hold the last copy of the data, and without it the cluster could be founded again.
pub(super) fn start(
    disk: Arc<PinnedDisk>,
    wal: PathBuf,
    published: Arc<PublishedState>,
    raft_node: Addr<RaftNode>,
) -> io::Result<()> {
    let run = move || watch(&disk, &wal, &published, &raft_node);
    thread::Builder::new().name("directory-watch".to_owned()).spawn(run).map(drop)
}

#[allow(clippy::disallowed_methods, reason = "the thread does nothing else")]
fn watch(disk: &PinnedDisk, wal: &Path, published: &PublishedState, raft_node: &Addr<RaftNode>) {
    let mut detached_at = Instant::now();
    loop {
        thread::sleep(CHECK_INTERVAL);
        if !raft_node.connected() {
            return;
        }
        let detached = disk.detached();
        let has_changed = published.disk.set_detached(detached.is_some());
        let Some(path) = detached else {
            if has_changed {
                tracing::warn!("the data directory is back at its path; accepting writes");
            }
            continue;
        };
        let has_log = Wal::exists(&RealDisk, wal).unwrap_or(false);
        let own = published.identity.member_id;
        if has_log || published.raft.leader().is_some_and(|leader| leader != own) {
            tracing::error!(
                path = %path.display(),
                "a directory of this member was deleted, moved or mounted over; exiting"
            );
            crate::telemetry::exit_with_failure();
        }
        if has_changed {
            tracing::error!(
                path = %path.display(),
                "a directory of this member was deleted, moved or mounted over; rejecting writes. \
                 Put it back, or run `callboard snapshot save FILE --consistency=s` before you \
                 stop this member"
            );
            detached_at = Instant::now();
        }
        let has_other_voters = published.state.load().membership().voters().any(|id| id != own);
        if published.is_leader() && has_other_voters && detached_at.elapsed() >= TRANSFER_DELAY {
            raft_node.do_send(TransferLeadership(None));
        }
    }
}
