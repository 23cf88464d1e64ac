//! The `Confirm` RPC, with which a client of the v3 API is a named watcher.

use callboard_common::named_watchers::{
    CONFIRM_TIME, LockState, QueuePlace, REASON_BYTES_MAX, shortened_reason,
};
use smallvec::SmallVec;
use tokio::time::sleep;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::callboardpb::{ConfirmRequest, ConfirmResponse},
};
use crate::{
    command::KeyRange,
    freshness::RequestKind,
    service::{
        caller::RequestContext,
        limits::RequestClass,
        watchers::{
            confirmation::{Confirmation, ProcessExit, ProcessStatus},
            table::{CONFIRM_API, Interest, Selection},
        },
    },
    types::Revision,
};

/// The maximum memory for the ranges of one call.
const RANGES_BYTES_MAX: usize = 256 << 10;

impl RpcHandlers {
    /// Lists a named watcher in `/watchers` for [`CONFIRM_TIME`].
    pub async fn confirm(
        &self,
        caller: &RequestContext,
        request: ConfirmRequest,
    ) -> Result<ConfirmResponse, RpcError> {
        let api = &self.api;
        let _permit = api.limits.acquire_scoped(RequestClass::Held)?;
        let (confirmation, ranges, revision) = parse(request)?;
        for keys in &ranges {
            api.require_watch(caller, keys, api.confirmation_for(caller)).await?;
        }
        // A revision from before a restore must not confirm the change that reuses its number.
        if revision > api.published.state.load().revision {
            api.read_index().await?;
            if revision > api.published.state.load().revision {
                return Err(RpcError::FutureRevision);
            }
        }
        let interest =
            Interest { api: CONFIRM_API, is_long_poll: true, ranges, selection: Selection::ALL };
        let watchers = &api.monitoring.watchers;
        let is_last = confirmation.as_ref().is_some_and(|it| it.exit().is_some());
        let mut listing = watchers.register_named(interest, None, revision, confirmation);
        listing.advance(revision);
        if !is_last {
            listing.track(tokio::select! {
                () = sleep(CONFIRM_TIME) => Ok(()),
                error = api.watches_interrupted() => Err(error.into()),
                () = api.gives_up(RequestKind::FailFast) => Err(RpcError::NoLeader),
            })?;
        }
        listing.complete();
        Ok(ConfirmResponse { header: self.header(api.published.state.load().revision) })
    }
}

/// The statement of a call, the keys that it is about, and their revision.
pub type Parsed = (Option<Box<Confirmation>>, SmallVec<KeyRange, 1>, Revision);

/// Checks a call, and converts it.
pub fn parse(request: ConfirmRequest) -> Result<Parsed, RpcError> {
    let process = (request.process != 0).then(|| process_status(&request));
    let ConfirmRequest { watcher, ranges, revision, rejected, .. } = request;
    let invalid = |text: String| RpcError::with_text(Code::InvalidArgument, text);
    let sizes = ranges.iter().map(|it| size_of::<KeyRange>() + it.key.len() + it.range_end.len());
    if ranges.is_empty() || sizes.sum::<usize>() > RANGES_BYTES_MAX {
        return Err(invalid("a watcher must have keys, and at most 256 KiB of them".to_owned()));
    }
    let rejected = Some(&*rejected).filter(|reason| !reason.is_empty());
    let mut confirmation = Confirmation::parse(Some(&watcher), rejected, false, true)
        .map_err(|error| invalid(error.to_string()))?;
    if let Some(confirmation) = &mut confirmation {
        confirmation.process = process;
    }
    // Copies, because slices would keep the whole request in memory.
    let ranges = ranges.iter().map(|it| KeyRange {
        key: it.key.to_vec().into(),
        range_end: it.range_end.to_vec().into(),
    });
    Ok((confirmation, ranges.collect(), Revision(u64::try_from(revision).unwrap_or(0))))
}

fn process_status(request: &ConfirmRequest) -> ProcessStatus {
    let holding = request.holds_lock.then_some(LockState::Holding);
    let crashed = request.crashed.then_some(ProcessExit::Crashed);
    let text = |text: &str| text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
    let place = || QueuePlace {
        lock: text(&request.lock),
        key: text(&request.lock_key),
        ahead: text(&request.key_ahead),
        is_held_back: request.held_back,
    };
    ProcessStatus {
        queue: (!request.lock.is_empty()).then(place).map(Box::new),
        is_unhealthy: request.unhealthy,
        failed_checks: request.failed_checks,
        id: request.process,
        sequence: request.sequence,
        is_busy: request.busy,
        pending_reason: (!request.pending.is_empty()).then(|| shortened_reason(&request.pending)),
        lock: holding.or(request.awaits_lock.then_some(LockState::Waiting)),
        exit: crashed.or(request.stopped.then_some(ProcessExit::Stopped)),
    }
}
