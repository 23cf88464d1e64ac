//! Writes and reads a whole [`State`] as a snapshot file: the records of `mvcc::codec` in the
//! container format of `snapshot`.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use super::{
    disk::{Disk, READ_AHEAD_MAX, read_ahead},
    mvcc::{
        State,
        codec::{self, CodecError, Loader, PreparedVersions},
    },
    snapshot::{Chunk, ConfState, SnapshotError, SnapshotMeta, SnapshotReader, SnapshotWriter},
};
use crate::types::{ClusterId, ClusterVersion, MemberId};

/// The newest version of the snapshot record encoding. This binary also reads the earlier ones.
pub const STATE_VERSION: u32 = 6;

/// The reason that a snapshot file could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    /// The file is unreadable or has a checksum mismatch.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The checksums match, but the records do not form a valid state.
    #[error("snapshot {name}: {error}")]
    State {
        name: String,
        /// The error in the records.
        error: CodecError,
    },
    /// The file was written by a newer version of Callboard.
    #[error(
        "snapshot {name} has records of version {found}; this binary reads up to version {STATE_VERSION}"
    )]
    Version {
        name: String,
        /// The version of its records.
        found: u32,
    },
}

pub fn meta_of(state: &State, cluster_id: ClusterId, member_id: MemberId) -> SnapshotMeta {
    let has_v3_grants = state.auth().roles().values().any(|role| !role.v3_grants.is_empty());
    SnapshotMeta {
        cluster_id,
        member_id,
        term: state.applied_term,
        index: state.applied_index,
        conf_state: ConfState {
            voters: state.membership().voters().collect(),
            learners: state.membership().learners().collect(),
            ..ConfState::default()
        },
        revision: state.revision,
        state_version: match state.cluster_version() {
            ClusterVersion::V0_11 => 6,
            ClusterVersion::V0_10 => 5,
            _ if state.kept().is_some_and(|kept| kept.discards_from_largest) => 4,
            _ if state.kept().is_some() => 3,
            ClusterVersion::V0_4 if !has_v3_grants => 1,
            ClusterVersion::V0_4 | ClusterVersion::V0_5 => 2,
        },
    }
}

/// Durably writes `state` to a snapshot file in `dir`, as fast as possible. Returns the file size in bytes.
pub fn save(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    meta: &SnapshotMeta,
    state: &State,
) -> Result<u64, SnapshotError> {
    let mut writer = SnapshotWriter::create(Arc::clone(disk), dir, meta)?;
    writer.sync_only_at_end();
    codec::encode_parts(state, |part, remaining| writer.push_part(part, remaining))?;
    writer.finish()
}

/// Like [`save`], for a running member: it does not delay the syncs of the WAL, and calls `on_record` with the length of each record.
pub fn save_with(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    meta: &SnapshotMeta,
    state: &State,
    on_record: &mut dyn FnMut(usize),
) -> Result<u64, SnapshotError> {
    let mut writer = SnapshotWriter::create(Arc::clone(disk), dir, meta)?;
    codec::encode_parts(state, |part, remaining| {
        on_record(part.len());
        writer.push_part(part, remaining)
    })?;
    writer.finish()
}

/// Loads a state from the rest of `reader`. Periodically calls `on_progress` with the bytes read
/// and the file size.
///
/// A checksum mismatch takes precedence over all other errors in the file.
pub fn load(
    reader: &mut SnapshotReader,
    mut on_progress: impl FnMut(u64, u64),
) -> Result<State, StateFileError> {
    let loaded = load_while(reader, Loader::default(), |done, total| {
        on_progress(done, total);
        true
    });
    Ok(loaded?.expect("loading was not stopped"))
}

/// Like [`load`], with a given loader. Once `may_continue` returns false, frees what it has loaded,
/// verifies the rest of the file, and returns `None`.
pub fn load_while(
    reader: &mut SnapshotReader,
    loader: Loader,
    mut may_continue: impl FnMut(u64, u64) -> bool,
) -> Result<Option<State>, StateFileError> {
    let name = reader.meta().name().file_name();
    let found = reader.meta().state_version;
    if !(1..=STATE_VERSION).contains(&found) {
        while reader.verify_some(u64::MAX)?.is_some() {}
        return Err(StateFileError::Version { name, found });
    }
    let total = reader.progress().1;

    let (mut loader, mut record_error) = (Some(loader), None);
    let (used_buffers, free_buffers) = crossbeam_channel::bounded(READ_AHEAD_MAX);
    let queued = AtomicUsize::new(0);
    let read = || {
        let chunk = reader.chunk(free_buffers.try_recv().unwrap_or_default())?;
        // While the loader is behind, this thread does a part of its work, so that both cores are used.
        let is_loader_behind = queued.fetch_add(1, Relaxed) >= READ_AHEAD_MAX / 2;
        Ok::<_, SnapshotError>(chunk.map(|chunk| {
            let prepared = is_loader_behind.then(|| PreparedVersions::of(chunk.whole_records()));
            (prepared.unwrap_or_default(), chunk)
        }))
    };
    let take = |(prepared, chunk): (PreparedVersions, Chunk)| {
        queued.fetch_sub(1, Relaxed);
        if let (Some(loader), None) = (&mut loader, &record_error) {
            loader.use_prepared(prepared);
            record_error = chunk
                .parts()
                .try_for_each(|(part, remaining)| loader.push_part(part, remaining))
                .err();
        }
        loader.take_if(|_| !may_continue(chunk.done, total));
        let _ = used_buffers.try_send(chunk.into_buffer()); // dropped if the channel is full
        Ok(())
    };
    read_ahead(read, take)?;
    let state = record_error.map_or_else(|| loader.map(Loader::finish).transpose(), Err);
    state.map_err(|error| StateFileError::State { name, error })
}
