//! Tells the cluster whether `render` or `run` has applied its keys, under the name in `--watcher`.

use std::{future::pending, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{
            callboardpb::{ConfirmRequest, WatchedRange},
            etcdserverpb::RangeRequest,
        },
        client::Client,
    },
};
use callboard_common::named_watchers::{CONFIRM_TIME, LockState, shortened_reason};
use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use tokio::time::{sleep, timeout};
use tonic::Code;

/// How long a call may exceed the time for which a member holds it.
const RESPONSE_MARGIN: Duration = Duration::from_secs(3);
/// The delay after a failure. It doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long a command that is about to exit keeps reporting.
const FLUSH_TIME: Duration = Duration::from_secs(1);

/// Repeats what a command has last reported, which shows that the command is running, and reaches
/// another member if one fails.
pub struct Confirmer<'a> {
    context: &'a Context,
    request: ConfirmRequest,
    /// The current call, after any delay. `None` without keys, and after the final report.
    call: Option<LocalBoxFuture<'a, Result<(), CallError>>>,
    /// The number of calls in a row that have failed.
    failures: u32,
    has_warned: bool,
}

/// A failed call, with the error if the user must act on it.
struct CallError(Option<CommandError>);

impl<'a> Confirmer<'a> {
    pub fn new(context: &'a Context, name: &str) -> Confirmer<'a> {
        let request = ConfirmRequest {
            watcher: name.to_owned(),
            process: Client::process_id(),
            ..ConfirmRequest::default()
        };
        Confirmer { context, request, call: None, failures: 0, has_warned: false }
    }

    /// Reports that the command follows `ranges`. It is pending unless it has a verdict on them.
    pub fn follow(&mut self, ranges: &[RangeRequest]) {
        self.update(|request| {
            let ranges = watched(ranges);
            if request.ranges != ranges {
                request.ranges = ranges;
                request.revision = 0;
            }
        });
    }

    /// Reports that the command has applied the state of `ranges` at `revision`, or why it rejects
    /// that state. With `is_busy`, the keys may have changed since.
    pub fn report(
        &mut self,
        ranges: &[RangeRequest],
        revision: i64,
        rejection: Option<&str>,
        is_busy: bool,
    ) {
        self.update(|request| {
            let (ranges, rejected) = (watched(ranges), rejection.map(shortened_reason));
            let rejected = rejected.unwrap_or_default();
            // `repeat` may have advanced the same verdict.
            let is_same = !request.busy && request.ranges == ranges && request.rejected == rejected;
            request.revision = if is_same { request.revision.max(revision) } else { revision };
            request.ranges = ranges;
            request.rejected = rejected;
            request.busy = is_busy;
            request.pending.clear();
        });
    }

    /// Reports that the keys may have changed. If the cluster may have been restored, the revision
    /// of the last verdict no longer identifies a state.
    pub fn report_busy(&mut self, may_be_restored: bool) {
        self.update(|request| {
            request.busy = true;
            request.pending.clear();
            if may_be_restored {
                request.revision = 0;
            }
        });
    }

    /// Withdraws the last verdict. The reason may be empty.
    pub fn report_pending(&mut self, reason: &str) {
        self.update(|request| {
            request.revision = 0;
            request.rejected.clear();
            request.pending =
                if reason.is_empty() { String::new() } else { shortened_reason(reason) };
        });
    }

    pub fn set_lock(&mut self, lock: Option<LockState>) {
        self.update(|request| {
            request.awaits_lock = lock == Some(LockState::Waiting);
            request.holds_lock = lock == Some(LockState::Holding);
        });
    }

    /// Makes the final report of a command that exits on request.
    pub fn report_stop(&mut self) {
        self.update(|request| {
            request.stopped = true;
            // A member of 0.8.0 would go on counting the confirmation.
            if request.rejected.is_empty() {
                request.revision = 0;
            }
        });
    }

    /// Makes the final report of a command whose program has failed. A rejection is kept.
    pub fn report_crash(&mut self, reason: &str) {
        self.update(|request| {
            if request.rejected.is_empty() {
                request.crashed = true;
                request.rejected = shortened_reason(reason);
            }
        });
    }

    /// Changes the report, and replaces the call if that has made a difference.
    fn update(&mut self, change: impl FnOnce(&mut ConfirmRequest)) {
        if self.is_final() {
            return;
        }
        let before = self.request.clone();
        change(&mut self.request);
        if self.request != before {
            self.start(Duration::ZERO);
        }
    }

    fn is_final(&self) -> bool {
        self.request.stopped || self.request.crashed
    }

    /// Gives the last report time to reach a member, which remembers it after the command has exited.
    pub async fn flush(&mut self) {
        let repeat = async {
            while self.call.is_some() {
                self.repeat(0).await;
            }
        };
        _ = timeout(FLUSH_TIME, repeat).await;
    }

    /// Waits until the current call has ended, and prepares the next. The keys are known not to have
    /// changed up to `unchanged_until`, which keeps the verdict ahead of compaction. Cancel safe.
    pub async fn repeat(&mut self, unchanged_until: i64) {
        let Some(call) = &mut self.call else { return pending().await };
        let delay = if let Err(CallError(error)) = call.await {
            if let Some(error) = error.filter(|_| !self.has_warned) {
                self.context.note_error(&error.with_hint("--watcher has no effect; retrying"));
                self.has_warned = true;
            }
            self.failures += 1;
            (RETRY_DELAY * 2u32.pow(self.failures.min(10) - 1)).min(RETRY_DELAY_MAX)
        } else if self.is_final() {
            self.call = None;
            return;
        } else {
            (self.failures, self.has_warned) = (0, false);
            Duration::ZERO
        };
        if !self.request.busy && self.request.revision > 0 {
            self.request.revision = self.request.revision.max(unchanged_until);
        }
        self.start(delay);
    }

    fn start(&mut self, delay: Duration) {
        self.request.sequence += 1;
        let (context, request, is_final) = (self.context, self.request.clone(), self.is_final());
        let call = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            let client = context.client().await.map_err(|_| CallError(None))?;
            if is_final { tell_all(client, request).await } else { confirm(client, request).await }
        };
        self.call = (!self.request.ranges.is_empty()).then(|| call.boxed_local());
    }
}

fn watched(ranges: &[RangeRequest]) -> Vec<WatchedRange> {
    let copy = |range: &RangeRequest| WatchedRange {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
    };
    ranges.iter().map(copy).collect()
}

/// Sends a final report to every endpoint, because there is no time to find out which of them work.
async fn tell_all(client: &Client, request: ConfirmRequest) -> Result<(), CallError> {
    let tell = |endpoint| client.call_endpoint(endpoint, request.clone(), FLUSH_TIME);
    let responses = join_all(client.endpoints().iter().map(String::as_str).map(tell)).await;
    if responses.iter().any(Result::is_ok) { Ok(()) } else { Err(CallError(None)) }
}

async fn confirm(client: &Client, request: ConfirmRequest) -> Result<(), CallError> {
    let Err(error) = client.call(request, CONFIRM_TIME + RESPONSE_MARGIN).await else {
        return Ok(());
    };
    // The watches report outages and denials.
    Err(CallError(match error.code() {
        Some(Code::Unimplemented) => Some(CommandError::failure(format!(
            "{} runs etcd, or a release of Callboard before 0.8.0",
            client.current_endpoint()
        ))),
        Some(Code::InvalidArgument) if !error.is_outdated_token() => Some(error.into()),
        _ => None,
    }))
}
