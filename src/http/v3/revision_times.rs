//! `History.RevisionTimes`: revision timestamps. This RPC is a Callboard extension.

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    key_history::selection,
    pb::callboardpb::{RevisionTime, RevisionTimesRequest, RevisionTimesResponse},
};
use crate::{
    service::{access::Confirm, caller::RequestContext},
    storage::{
        mvcc::{State, kept::Stamp},
        v3::{self, AmbiguousTime},
    },
    types::{Revision, UnixNanos},
};

/// Maximum number of revisions in a request.
const REVISIONS_MAX: usize = 1000;
const TOO_MANY: RpcError =
    RpcError::new(Code::InvalidArgument, "callboard: a request may name at most 1000 revisions");

/// Returns the timestamps of the given revisions that are still in the history.
fn times(state: &State, revisions: &[i64]) -> Vec<RevisionTime> {
    let time = |&revision: &i64| {
        let wanted = Revision(u64::try_from(revision).ok()?);
        let record = state.history_from(wanted).next()?;
        let time = record.time.0 as i64;
        (record.revision == wanted).then_some(RevisionTime { revision, time })
    };
    revisions.iter().filter_map(time).collect()
}

/// Returns the last revision created at or before `time`. `None` if the history begins later.
fn last_until(state: &State, time: i64) -> Option<RevisionTime> {
    // Members' clocks differ, so timestamps are not necessarily monotonic.
    let records = state.history_from(Revision(0));
    let stamps = records.map(|record| Stamp { revision: record.revision, time: record.time });
    let readable = v3::compacted_stamp(state).into_iter().chain(stamps).map(revision_time);
    readable.filter(|found| found.time <= time).last()
}

/// Returns the last compacted revision that the kept versions place at or before `time`. `untimed` is
/// a later revision whose time is unknown.
fn last_compacted_until(
    state: &State,
    time: i64,
    untimed: Option<RevisionTime>,
) -> Option<RevisionTime> {
    let Stamp { revision, time } = v3::last_kept_until(state, UnixNanos(time.try_into().ok()?))?;
    // Untracked keys can still be read at the compacted revision, so it must be the right one for them.
    let is_usable =
        revision < state.compacted || (revision == state.compacted && untimed.is_none());
    is_usable.then(|| revision_time(Stamp { revision, time }))
}

fn revision_time(stamp: Stamp) -> RevisionTime {
    RevisionTime { revision: stamp.revision.0 as i64, time: stamp.time.0 as i64 }
}

impl RpcHandlers {
    /// Returns the timestamps of revisions, or the last revision at or before a given time.
    pub async fn revision_times(
        &self,
        caller: &RequestContext,
        request: RevisionTimesRequest,
    ) -> Result<RevisionTimesResponse, RpcError> {
        self.api.require_user(caller, Confirm::IfPossible).await?;
        if request.revisions.len() > REVISIONS_MAX {
            return Err(TOO_MANY);
        }
        self.api.read_index().await?;
        let keys = selection(request.key.clone(), request.prefix).ok();
        if let Some(keys) = &keys {
            let authorize = || self.api.authorize_read(caller, &keys.range());
            self.api.confirm_denial(Confirm::IfPossible, authorize).await?;
        }
        let find = move |state: &State| {
            let found = if let Some(keys) = keys.filter(|_| request.revisions.is_empty()) {
                let time = UnixNanos(request.last_until.max(0) as u64);
                v3::revision_at(state, &keys, time)?.map(|it| vec![revision_time(it)])
            } else if request.revisions.is_empty() {
                let found = last_until(state, request.last_until);
                let is_unknown = request.uses_versions && found.is_none_or(|it| it.time == 0);
                let kept =
                    is_unknown.then(|| last_compacted_until(state, request.last_until, found));
                kept.flatten().or(found).map(|found| vec![found])
            } else {
                Some(times(state, &request.revisions))
            };
            Ok((state.revision, found))
        };
        let ambiguous =
            |error: AmbiguousTime| RpcError::with_text(Code::FailedPrecondition, error.to_string());
        let (revision, found) = self.run_in_background(find).await?.map_err(ambiguous)?;
        let revisions = found.ok_or(RpcError::Compacted)?;
        Ok(RevisionTimesResponse { header: self.header(revision), revisions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{V3Command, V3Op, V3Put},
        types::Term,
    };

    #[test]
    fn times_are_found_until_they_are_compacted() {
        let mut state = State::new(Vec::new());
        let mut apply = |time, op| {
            v3::apply(&mut state, Term(1), UnixNanos(time), &V3Command { caller: None, op });
        };
        for time in [100, 300, 200, 400] {
            apply(time, V3Op::Put(V3Put { key: "k".into(), ..V3Put::default() }));
        }
        apply(500, V3Op::Compact { revision: 2 });
        let found = |time| last_until(&state, time).map(|found| (found.revision, found.time));
        assert_eq!(found(1000), Some((5, 400)));
        assert_eq!(found(399), Some((4, 200)));
        assert_eq!(found(199), Some((2, 100)));
        assert_eq!(found(99), None);
        let revisions = times(&state, &[-1, 0, 2, 3, 5, 6]);
        let revisions: Vec<_> =
            revisions.iter().map(|found| (found.revision, found.time)).collect();
        assert_eq!(revisions, [(3, 300), (5, 400)]);
    }
}
