//! Reads that can visit many keys or old revisions. An expensive one waits for a permit and runs on
//! the blocking pool. A cheap one runs inline, because switching threads would cost more.

use std::sync::Arc;

use super::{
    ApiContext,
    access::{AccessError, Confirm},
    caller::RequestContext,
    error::RequestError,
    jobs::run_with,
    keys::KeyError,
};
use crate::{
    command::V3Range,
    memory::BudgetPermit,
    storage::{
        mvcc::{State, auth::KeySpan},
        v3::{self, RangeOutcome, V3Error},
    },
    types::{ConnectionId, Revision},
};

/// A read of at most this many keys and revisions runs inline.
pub const INLINE_WORK_MAX: usize = 400;
/// The memory of each key in a result, which shares the key's record with the store.
pub const RESULT_KEY_BYTES: usize = 24;

/// The result of a read and, for an expensive read, its permit, which lasts until the response is
/// encoded.
#[derive(Debug)]
pub struct WithPermit<M> {
    pub message: M,
    pub permit: Option<BudgetPermit>,
}

impl<M> From<M> for WithPermit<M> {
    fn from(message: M) -> WithPermit<M> {
        WithPermit { message, permit: None }
    }
}

impl ApiContext {
    /// Reads a range of keys. `convert` gets them on the thread of the read.
    pub(crate) async fn read_range<T: Send + 'static>(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        query: V3Range,
        serializable: bool,
        convert: impl FnOnce(RangeOutcome) -> T + Send + 'static,
    ) -> Result<WithPermit<T>, KeyError> {
        self.monitoring.metrics.mvcc_ranges.inc();
        if !serializable {
            self.prepare_read(caller, &query.keys).await?;
        }
        let authorize = |query: &V3Range| self.authorize_read(caller, &query.keys);
        let pages = &self.page_cache;
        let cost = |state: &State, query: &V3Range, (): &()| pages.range_cost(state, query);
        let pages = (query.limit > 0).then(|| Arc::clone(pages));
        let read = move |state: &Arc<State>, query: &V3Range, (): &()| {
            let range =
                pages.map_or_else(|| v3::range(state, query), |pages| pages.range(state, query));
            Ok(convert(range?))
        };
        match self.run_read(caller, connection, query, authorize, cost, read).await {
            // A member that is current may have that revision.
            Err(KeyError::Store(V3Error::FutureRevision)) if caller.stale_age().is_some() => {
                Err(RequestError::NoLeader.into())
            }
            result => result,
        }
    }

    /// Runs `read` on the current state, restricted to the part of `keys` that the caller may read.
    /// `cost` estimates the number of keys visited. Returns the result and the revision of the state.
    pub(crate) async fn read_part<T: Send + 'static>(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        keys: &KeySpan,
        serializable: bool,
        cost: impl FnOnce(&State, &[KeySpan]) -> usize,
        read: impl FnOnce(&State, &[KeySpan]) -> T + Send + 'static,
    ) -> Result<(T, Revision), KeyError> {
        if !serializable {
            self.reject_learner()?;
            self.wait_until_readable(caller).await?;
        }
        let authorize = |(): &()| self.readable_part(caller, keys);
        let cost = |state: &State, (): &(), readable: &Vec<KeySpan>| cost(state, readable);
        let read = move |state: &Arc<State>, (): &(), readable: &Vec<KeySpan>| {
            Ok((read(state, readable), state.revision))
        };
        Ok(self.run_read(caller, connection, (), authorize, cost, read).await?.message)
    }

    /// Performs the checks and waits of [`Self::read_part`], but returns only the revision.
    pub(crate) async fn read_revision(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        keys: &KeySpan,
        serializable: bool,
    ) -> Result<Revision, KeyError> {
        let read = self.read_part(caller, connection, keys, serializable, |_, _| 0, |_, _| ());
        Ok(read.await?.1)
    }

    /// Runs `read` on the current state: inline, or with a permit on the blocking pool if
    /// `cost` exceeds [`INLINE_WORK_MAX`]. `authorize` is called just before, and its result is
    /// passed to the others, as is `query`.
    pub(crate) async fn run_read<Q: Send + 'static, A: Send + 'static, T: Send + 'static>(
        &self,
        caller: &RequestContext,
        connection: ConnectionId,
        query: Q,
        authorize: impl Fn(&Q) -> Result<A, AccessError>,
        cost: impl FnOnce(&State, &Q, &A) -> usize,
        read: impl FnOnce(&Arc<State>, &Q, &A) -> Result<T, V3Error> + Send + 'static,
    ) -> Result<WithPermit<T>, KeyError> {
        let work = {
            let granted = self.confirm_denial(Confirm::IfPossible, || authorize(&query)).await?;
            let state = self.sound_state()?;
            let work = cost(&state, &query, &granted);
            if work <= INLINE_WORK_MAX {
                return Ok(read(&state, &query, &granted)?.into());
            }
            work
        };
        // Boxed so that it does not enlarge the future of an inline read.
        Box::pin(async move {
            let holder = self.budget_client(caller).on(connection);
            let bytes = work.saturating_mul(RESULT_KEY_BYTES);
            let permit = self.large_read_permit(holder, bytes).await?;
            // A waiting read holds no state, which would keep compacted versions in memory.
            let (granted, state) = (authorize(&query)?, self.sound_state()?);
            let (message, permit) =
                run_with(permit, move || read(&state, &query, &granted)).await?;
            Ok(WithPermit { message: message?, permit: Some(permit) })
        })
        .await
    }
}
