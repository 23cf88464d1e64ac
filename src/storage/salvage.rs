//! Reads a stopped member's data directory up to a limit, as the source of a restore. The directory
//! is not modified.
//!
//! Unlike at startup, entries after the recorded commit index are applied too. That index is
//! written late, so the last acknowledged writes before a crash are usually among them.

use std::{path::Path, sync::Arc};

use super::{
    cutoff::{Cutoff, ReplayLimit},
    data_dir::{self, DataDir, DataDirError},
    disk::{Disk, DiskError},
    etcd_db::ImportedDatabase,
    recovery::{self, Recovered, RecoveryError},
    snapshot::SnapshotDir,
    state_file,
    wal::{Wal, WalError},
};
use crate::{
    command::{AlarmKind, Command},
    types::{Index, Revision},
};

/// The reason that a data directory does not yield the requested state.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("--revision and --before-index require the data directory of a Callboard member")]
    NotDataDir,
    #[error("the member's log is missing; if it has a wal-dir, pass that as --source-wal-dir")]
    NoLog,
    #[error("the directory has no usable snapshot; use another member's directory or a backup")]
    NoSnapshot,
    /// Every snapshot from which the log continues is past the limit.
    #[error(
        "this member no longer has {limit}: its next snapshot has revision {revision} and index \
         {index}; use a later point, another member's directory or a backup"
    )]
    TooOld { limit: ReplayLimit, index: Index, revision: Revision },
    /// The member was behind, or the cluster never reached the limit.
    #[error(
        "this member does not have {limit}: its log ends at index {index} with revision \
         {revision}; use the directory of a member with a longer log"
    )]
    NotReached { limit: ReplayLimit, index: Index, revision: Revision },
    /// The revision is one of several that a single entry creates or skips.
    #[error(
        "one log entry takes the cluster from revision {before} to {after}; choose one of these two"
    )]
    WithinEntry { before: Revision, after: Revision },
}

/// Returns the member's state at `limit`, with notices about what it includes and leaves out.
pub fn load(
    disk: &Arc<dyn Disk>,
    root: &Path,
    wal_dir: Option<&Path>,
    limit: ReplayLimit,
) -> Result<ImportedDatabase, SalvageError> {
    let is_member = match data_dir::is_callboard_dir(&**disk, root) {
        Err(error) if error.source.kind() == std::io::ErrorKind::NotADirectory => false,
        result => result?,
    };
    if !is_member && disk.exists(root)? {
        return Err(SalvageError::NotDataDir);
    }
    let data_dir = DataDir::inspect(&**disk, root, wal_dir)?;
    read(disk, data_dir.snap(), data_dir.wal(), limit)
}

/// Like [`load`], but takes no lock. It can fail if a running member removes a file meanwhile.
pub fn read(
    disk: &Arc<dyn Disk>,
    snapshot_dir: &Path,
    wal_dir: &Path,
    limit: ReplayLimit,
) -> Result<ImportedDatabase, SalvageError> {
    if !Wal::exists(&**disk, wal_dir)? {
        return Err(SalvageError::NoLog);
    }
    let snapshots = SnapshotDir::new(Arc::clone(disk), snapshot_dir);
    let mut cutoff = Cutoff::new(limit);
    let result = recovery::read_until(disk, wal_dir, &snapshots, &mut cutoff);
    let too_old = cutoff.later_snapshot.map(|(index, revision)| SalvageError::TooOld {
        limit,
        index,
        revision,
    });
    let recovered = match result {
        Err(
            error @ RecoveryError::Wal(
                WalError::StartsTooLate { .. } | WalError::NeedsSnapshot { .. },
            ),
        ) => return Err(too_old.unwrap_or(error.into())),
        result => result?,
    };
    // A log that ends before a snapshot may have been superseded by it.
    let is_superseded =
        cutoff.later_snapshot.is_some_and(|(index, _)| index > recovered.report.last_index);
    if recovered.snapshot.is_none() || recovered.state.members().is_empty() || is_superseded {
        return Err(too_old.unwrap_or(SalvageError::NoSnapshot));
    }
    let (index, revision) = (recovered.state.applied_index, recovered.state.revision);
    match limit {
        ReplayLimit::End => {}
        ReplayLimit::Revision(wanted) if revision == wanted => {}
        ReplayLimit::BeforeIndex(next) if index.next() == next => {}
        ReplayLimit::Revision(wanted) if revision > wanted => {
            let before = cutoff.previous_revision;
            return Err(SalvageError::WithinEntry { before, after: revision });
        }
        _ => return Err(SalvageError::NotReached { limit, index, revision }),
    }
    let mut notices = describe(&recovered);
    if limit != ReplayLimit::End {
        notices.extend(describe_omissions(&recovered, &cutoff));
    }
    let Recovered { state, meta, .. } = recovered;
    let meta = state_file::meta_of(&state, meta.cluster_id, meta.member_id);
    Ok(ImportedDatabase { state, meta, is_from_etcd: false, notices })
}

fn describe(recovered: &Recovered) -> Vec<String> {
    let Recovered { state, report, snapshot, invalid, meta, .. } = recovered;
    let mut notices: Vec<String> =
        invalid.iter().map(|it| format!("skipped a corrupt snapshot: {}", it.error)).collect();
    if state.alarms().contains(&(meta.member_id, AlarmKind::Corrupt)) {
        notices.push(
            "this member had the CORRUPT alarm; restore another member's directory instead".into(),
        );
    }
    let last = state.applied_index;
    let committed = report.hard_state.commit.max(snapshot.as_ref().map_or(Index(0), |it| it.index));
    if committed < last {
        notices.push(format!(
            "included {}, which this member had not yet recorded as committed",
            describe_range(committed.next(), last)
        ));
    }
    notices
}

fn describe_omissions(recovered: &Recovered, cutoff: &Cutoff) -> Vec<String> {
    let (last, report, mut notices) =
        (recovered.state.applied_index, &recovered.report, Vec::new());
    let counts: Vec<String> =
        cutoff.left_out.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
    notices.push(if counts.is_empty() {
        format!(
            "left out nothing: this member's log ends at index {last}, but others may be longer"
        )
    } else {
        let range = describe_range(last.next(), report.last_index);
        format!("left out {range}: {}; `callboard log` prints the requests", counts.join(", "))
    });
    if cutoff.left_out.contains_key(Command::AUTH_KIND) {
        notices.push(
            "changes to users or roles were left out, so revoked access may work again".into(),
        );
    }
    notices
}

fn describe_range(first: Index, last: Index) -> String {
    if first == last {
        format!("log entry {first}")
    } else {
        format!("log entries {first} to {last}")
    }
}
