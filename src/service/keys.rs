//! Writes, and reads of a single key, for `/kv` and the v3 RPCs.

use std::sync::Arc;

use super::{
    ApiContext,
    access::{AccessError, Confirm},
    admission::AdmissionError,
    caller::RequestContext,
    error::RequestError,
    limits::RequestClass,
    quota::WriteCost,
    sizes,
};
use crate::{
    command::{Command, KeyRange, V3Command, V3DeleteRange, V3Op},
    storage::{
        apply::Applied,
        mvcc::{Member, State, record::KeyRecord},
        v3::{V3Applied, V3Error, V3Outcome},
    },
    types::{ConnectionId, Revision},
};

/// Why a read or a write has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("a learner serves only serializable reads")]
    Learner,
    #[error("a key is empty or missing")]
    EmptyKey,
    #[error("a batch changes a key twice")]
    DuplicateKey,
    #[error("a batch has too many keys")]
    TooManyKeys,
    #[error("a key cannot both keep its lease and get another")]
    LeaseProvided,
    #[error("the TTL exceeds the maximum")]
    TtlTooLarge,
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Store(#[from] V3Error),
}

/// A key as a read has found it.
#[derive(Debug)]
pub(crate) struct FoundKey {
    /// The revision of the store.
    pub revision: Revision,
    /// `None` if the key does not exist.
    pub record: Option<KeyRecord>,
}

/// The result of a deletion.
#[derive(Debug)]
pub(crate) struct Deletion {
    /// The revision of the store afterwards.
    pub revision: Revision,
    pub count: u64,
    /// The deleted keys, if they were requested.
    pub previous: Vec<KeyRecord>,
}

impl ApiContext {
    /// Reads the current version of a single key.
    pub(crate) async fn read_key(
        &self,
        caller: &RequestContext,
        key: &KeyRange,
        serializable: bool,
    ) -> Result<FoundKey, KeyError> {
        self.monitoring.metrics.mvcc_ranges.inc();
        if !serializable {
            self.prepare_read(caller, key).await?;
        }
        self.confirm_denial(Confirm::IfPossible, || self.authorize_read(caller, key)).await?;
        let state = self.published.state.load();
        self.require_sound(&state)?;
        Ok(FoundKey { revision: state.revision, record: state.key(&key.key).cloned() })
    }

    /// Waits until the published state can serve a linearizable read of these keys.
    pub(crate) async fn prepare_read(
        &self,
        caller: &RequestContext,
        keys: &KeyRange,
    ) -> Result<(), KeyError> {
        self.reject_learner()?;
        // `etcdctl endpoint health` reads this key, and takes any response for a quorum.
        if caller.max_stale.as_ref().is_some_and(|it| it.is_implied) && keys.key == "health" {
            return Ok(Box::pin(self.read_index()).await?);
        }
        Ok(self.wait_until_readable(caller).await?)
    }

    /// Authorizes and proposes a write. Returns the revision after it, and its outcome.
    pub(crate) async fn write(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        op: V3Op,
    ) -> Result<(Revision, V3Outcome), KeyError> {
        let client = (|| self.budget_client(caller), connection);
        let caller = self.confirm_denial(Confirm::Always, || self.authorize(caller, &op)).await?;
        let cost = WriteCost::of_v3(&self.published.state.load(), &op);
        let _permit = self.admit_write(client, RequestClass::Writes, cost).await?;
        match self.propose(Command::V3(V3Command { caller, op })).await? {
            Applied::V3(V3Applied { revision, result }) => Ok((revision, result?)),
            other => unreachable!("a v3 command was applied as {other:?}"),
        }
    }

    /// Deletes a key or a range of keys.
    pub(crate) async fn delete_range(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        delete: V3DeleteRange,
    ) -> Result<Deletion, KeyError> {
        let keys = sizes::bytes(&delete.keys.key) + sizes::bytes(&delete.keys.range_end);
        self.check_size(keys + sizes::number(delete.prev_kv))?;
        match self.write(caller, connection, V3Op::DeleteRange(delete)).await? {
            (revision, V3Outcome::DeleteRange(count, previous)) => {
                Ok(Deletion { revision, count, previous })
            }
            (_, other) => unreachable!("a deletion was applied as {other:?}"),
        }
    }

    /// Checks `--max-request-bytes`.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<(), RequestError> {
        if bytes > self.settings.max_request_bytes { Err(RequestError::TooLarge) } else { Ok(()) }
    }

    /// Returns the published state, unless it is known to have diverged from the other members'.
    pub(crate) fn sound_state(&self) -> Result<Arc<State>, KeyError> {
        let state = self.published.state.load_full();
        self.require_sound(&state).map(|()| state)
    }

    fn require_sound(&self, state: &State) -> Result<(), KeyError> {
        if self.is_corrupt(state) { Err(V3Error::Corrupt.into()) } else { Ok(()) }
    }

    /// Fails if this member is an ordinary learner. As in etcd, it serves only its status,
    /// serializable ranges and snapshots, all of which may be stale.
    pub(crate) fn reject_learner(&self) -> Result<(), KeyError> {
        let state = self.published.state.load();
        let own = state.membership().member(self.published.identity.member_id);
        if own.is_some_and(Member::is_ordinary_learner) { Err(KeyError::Learner) } else { Ok(()) }
    }
}
