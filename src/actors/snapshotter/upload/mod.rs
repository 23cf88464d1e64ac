//! Receives a snapshot from a peer: tracks upload progress and validates the completed file.
//!
//! Works on any [`Disk`](crate::storage::disk::Disk) and takes the current time as an argument.
//! [`super::receiver`] runs it on a thread.
//!
//! RaftNode is notified of a snapshot only after the file is durable under its final name and has
//! been read in full. Until then the data is in a temporary file, which is removed at the next
//! startup.
//!
//! If the new state does not fit in memory next to the old one, the member restarts in place and loads
//! the file alone. Only that frees every reference to the old state, and no client sees an empty one.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use raft::eraftpb::{ConfState, Message};

use super::driver::metadata_of;
use crate::{
    published::PublishedState,
    storage::{
        disk::DiskError,
        mvcc::{State, codec::Loader},
        snapshot::{
            SnapshotDir, SnapshotError, SnapshotMeta, SnapshotName, SnapshotReader,
            SnapshotReceiver,
        },
        state_file::{self, StateFileError},
    },
    types::{ClusterId, Index, Term},
};

/// An upload with no progress for this long is abandoned and its file is removed.
pub const ABANDONED: Duration = Duration::from_secs(300);

/// An upload without progress for this long yields to that of an older snapshot. Its sender may be
/// a former leader, and the current leader may have no newer snapshot.
const STALLED: Duration = Duration::from_secs(3);

/// A longer file gets its final name before its state is loaded.
const LARGE_BYTES: u64 = 64 << 20;

/// Identifies a snapshot file. Files from different members have different headers even for the
/// same state, and an interrupted upload can resume only with the same file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFileId {
    pub name: SnapshotName,
    /// The file's length in bytes.
    pub len: u64,
    /// The CRC-32C of the file's first bytes, which identify the member that wrote it.
    pub head_crc: u32,
}

/// How much of a file was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadProgress {
    /// The snapshot's state is already applied, so nothing needs to be sent.
    Have,
    /// The number of bytes received so far.
    Bytes(u64),
}

/// Identifies one request body of an upload. A later body of the same upload replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UploadId(u64);

/// Why a part of an upload is rejected.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("a newer snapshot is being received")]
    Busy,
    /// Another body has replaced this one, or the upload was abandoned.
    #[error("the transfer was superseded or abandoned")]
    Superseded,
    /// The chunk is not at the expected offset.
    #[error("bytes from {found} on were sent, those from {expected} on come next")]
    Offset {
        /// The offset of the next byte.
        expected: u64,
        /// The offset of the received chunk.
        found: u64,
    },
    /// The file is complete but invalid. It was removed.
    #[error("{0}")]
    Invalid(String),
    /// The disk failed. The file was removed.
    #[error(transparent)]
    Disk(DiskError),
    /// The file is durable under its final name, and the next startup loads it.
    #[error("the snapshot does not fit in memory next to the current data")]
    NeedsRestart,
    /// There are too many concurrent requests.
    #[error("the snapshot receiver is busy")]
    Full,
    #[error("the member is shutting down")]
    Stopping,
}

impl From<SnapshotError> for UploadError {
    fn from(error: SnapshotError) -> UploadError {
        match error {
            SnapshotError::Disk(error) => UploadError::Disk(error),
            corrupt @ SnapshotError::Corrupt { .. } => UploadError::Invalid(corrupt.to_string()),
        }
    }
}

impl From<StateFileError> for UploadError {
    fn from(error: StateFileError) -> UploadError {
        match error {
            StateFileError::Snapshot(error) => error.into(),
            error => UploadError::Invalid(error.to_string()),
        }
    }
}

/// The upload in progress.
struct Partial {
    id: SnapshotFileId,
    body: UploadId,
    /// When it last made progress.
    active: Duration,
    file: File,
}

enum File {
    /// The file is being written.
    Growing(SnapshotReceiver),
    /// The file is complete from an earlier upload, when RaftNode did not need it.
    Whole,
}

impl Partial {
    fn bytes(&self) -> u64 {
        match &self.file {
            File::Growing(receiver) => receiver.len(),
            File::Whole => self.id.len,
        }
    }
}

/// The receiving end of snapshot uploads. Only one upload is in progress at a time.
pub struct SnapshotUpload {
    dir: SnapshotDir,
    cluster: ClusterId,
    last_body: u64,
    partial: Option<Partial>,
    /// Has the state with which a received one shares its memory.
    published: Option<Arc<PublishedState>>,
    /// Returns whether there is memory to load more of a state.
    has_memory: Box<dyn Fn() -> bool + Send>,
}

impl SnapshotUpload {
    /// Creates the receiving end for a member of `cluster` whose snapshots are in `dir`.
    pub fn new(dir: SnapshotDir, cluster: ClusterId) -> SnapshotUpload {
        SnapshotUpload {
            dir,
            cluster,
            last_body: 0,
            partial: None,
            published: None,
            has_memory: Box::new(|| true),
        }
    }

    /// Makes received states share the versions that the published state has too.
    #[must_use]
    pub fn sharing(self, published: Arc<PublishedState>) -> SnapshotUpload {
        SnapshotUpload { published: Some(published), ..self }
    }

    /// Makes an upload end with [`UploadError::NeedsRestart`] if `has_memory` returns false while its
    /// state is being loaded.
    #[must_use]
    pub fn limited(self, has_memory: impl Fn() -> bool + Send + 'static) -> SnapshotUpload {
        SnapshotUpload { has_memory: Box::new(has_memory), ..self }
    }

    /// Verifies a file and returns its state, or `None` if that does not fit in memory.
    fn load(
        &self,
        reader: &mut SnapshotReader,
        message: &Message,
    ) -> Result<Option<State>, UploadError> {
        self.check_meta(reader.meta(), message)?;
        let current = self.published.as_ref().map(|published| published.state.load_full());
        let loader = current.map_or_else(Loader::default, Loader::sharing);
        let state = state_file::load_while(reader, loader, |_, _| (self.has_memory)())?;
        if let Some(state) = &state {
            check_state(state, message)?;
        }
        Ok(state)
    }

    /// Returns how much of a file was received. `applied` is the last applied index.
    pub fn progress(
        &self,
        id: SnapshotFileId,
        applied: Index,
    ) -> Result<UploadProgress, UploadError> {
        if id.name.index <= applied {
            return Ok(UploadProgress::Have);
        }
        if self.dir.has(id.name).map_err(UploadError::Disk)? {
            return Ok(UploadProgress::Bytes(id.len));
        }
        let same = self.partial.as_ref().filter(|partial| partial.id == id);
        Ok(UploadProgress::Bytes(same.map_or(0, Partial::bytes)))
    }

    /// Starts a request body at `offset`. It resumes an upload of the same file, or replaces an
    /// upload of an older snapshot. Returns `None` if the snapshot is already applied.
    pub fn begin(
        &mut self,
        id: SnapshotFileId,
        offset: u64,
        applied: Index,
        now: Duration,
    ) -> Result<Option<UploadId>, UploadError> {
        let is_newer = |partial: &Partial| {
            let is_active = now.saturating_sub(partial.active) < STALLED;
            is_active && partial.id.name > id.name && partial.id.name.index > applied
        };
        if self.partial.as_ref().is_some_and(is_newer) {
            return Err(UploadError::Busy);
        }
        let UploadProgress::Bytes(expected) = self.progress(id, applied)? else {
            self.partial = None;
            return Ok(None);
        };
        if offset != expected {
            return Err(UploadError::Offset { expected, found: offset });
        }
        let before = self.partial.take().filter(|partial| partial.id == id);
        let file = match before {
            _ if self.dir.has(id.name).map_err(UploadError::Disk)? => File::Whole,
            Some(Partial { file: file @ File::Growing(_), .. }) => file,
            // Replaces the temporary file that an upload of another file may have left under the
            // same name.
            _ => File::Growing(SnapshotReceiver::create(&self.dir, id.name)?),
        };
        self.last_body += 1;
        let body = UploadId(self.last_body);
        self.partial = Some(Partial { id, body, active: now, file });
        Ok(Some(body))
    }

    /// Writes the next chunk of the file.
    pub fn chunk(
        &mut self,
        body: UploadId,
        offset: u64,
        bytes: &Bytes,
        now: Duration,
    ) -> Result<(), UploadError> {
        let partial = self.current(body)?;
        partial.active = now;
        let expected = partial.bytes();
        if offset != expected {
            return Err(UploadError::Offset { expected, found: offset });
        }
        let File::Growing(receiver) = &mut partial.file else {
            return Err(UploadError::Offset { expected, found: offset });
        };
        if expected + bytes.len() as u64 > partial.id.len {
            self.partial = None;
            return Err(UploadError::Invalid(
                "the upload exceeds the declared file size".to_owned(),
            ));
        }
        let written = receiver.write(bytes);
        if written.is_err() {
            self.partial = None; // the contents of the file are unknown
        }
        Ok(written?)
    }

    /// Completes the upload with the leader's message, which has passed the stateless checks. Makes
    /// the file durable and returns its state, or `None` if that state is already applied.
    pub fn end(
        &mut self,
        body: UploadId,
        message: &Message,
        applied: Index,
    ) -> Result<Option<State>, UploadError> {
        let partial = self.current(body)?;
        let (expected, found) = (partial.bytes(), partial.id.len);
        if expected != found {
            return Err(UploadError::Offset { expected, found });
        }
        let Some(Partial { id, file, .. }) = self.partial.take() else {
            return Err(UploadError::Superseded);
        };
        if id.name.index <= applied {
            return Ok(None);
        }
        let state = match file {
            // Other processes may use the memory that both states need. If this one is killed for
            // that, it starts from this file alone, instead of receiving it again and again.
            File::Growing(mut receiver) if id.len > LARGE_BYTES => {
                let mut reader = receiver.reader()?;
                self.check_meta(reader.meta(), message)?;
                while reader.verify_some(u64::MAX)?.is_some() {}
                receiver.commit()?;
                self.load_again(id.name, message)?
            }
            File::Growing(mut receiver) => {
                let state = self.load(&mut receiver.reader()?, message)?;
                receiver.commit()?;
                state
            }
            File::Whole => self.load_again(id.name, message)?,
        };
        state.map(Some).ok_or(UploadError::NeedsRestart)
    }

    /// Loads a previously received file. If it is no longer valid, it is moved aside and the next
    /// upload sends it again.
    fn load_again(
        &self,
        name: SnapshotName,
        message: &Message,
    ) -> Result<Option<State>, UploadError> {
        let opened = self.dir.open(name).map_err(UploadError::from);
        let loaded = opened.and_then(|mut reader| self.load(&mut reader, message));
        if let Err(UploadError::Invalid(_)) = loaded {
            self.dir.set_aside(name).map_err(UploadError::Disk)?;
        }
        loaded
    }

    /// Abandons an upload that makes no progress.
    pub fn forget_abandoned(&mut self, now: Duration) {
        let abandoned = |partial: &mut Partial| now.saturating_sub(partial.active) >= ABANDONED;
        if self.partial.take_if(abandoned).is_some() {
            tracing::info!("discarded an incomplete snapshot upload from a peer");
        }
    }

    fn current(&mut self, body: UploadId) -> Result<&mut Partial, UploadError> {
        let partial = self.partial.as_mut().filter(|partial| partial.body == body);
        partial.ok_or(UploadError::Superseded)
    }

    /// Checks that the file header matches the message.
    fn check_meta(&self, meta: &SnapshotMeta, message: &Message) -> Result<(), UploadError> {
        if meta.cluster_id != self.cluster {
            return Err(UploadError::Invalid(format!(
                "the snapshot belongs to cluster {:x}",
                meta.cluster_id
            )));
        }
        let (expected, found) = (message.get_snapshot().get_metadata(), metadata_of(meta));
        if (expected.index, expected.term) != (found.index, found.term)
            || !are_same_members(expected.get_conf_state(), found.get_conf_state())
        {
            return Err(UploadError::Invalid(
                "the message refers to a different snapshot".to_owned(),
            ));
        }
        Ok(())
    }
}

fn check_state(state: &State, message: &Message) -> Result<(), UploadError> {
    let metadata = message.get_snapshot().get_metadata();
    let at = (state.applied_index, state.applied_term);
    let (voters, learners) = (state.membership().voters(), state.membership().learners());
    let members = ConfState::from((voters.map(|id| id.0), learners.map(|id| id.0)));
    if at == (Index(metadata.index), Term(metadata.term))
        && are_same_members(metadata.get_conf_state(), &members)
    {
        return Ok(());
    }
    Err(UploadError::Invalid("the state does not match the snapshot's header".to_owned()))
}

/// Returns whether the voters and learners are the same, in any order.
fn are_same_members(a: &ConfState, b: &ConfState) -> bool {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    let lists = |state: &ConfState| {
        [&state.voters, &state.learners, &state.voters_outgoing, &state.learners_next]
            .map(|ids| sorted(ids))
    };
    a.auto_leave == b.auto_leave && lists(a) == lists(b)
}

#[cfg(test)]
mod tests;
