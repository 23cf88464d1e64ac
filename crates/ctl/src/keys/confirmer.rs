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
use callboard_common::named_watchers::{CONFIRM_TIME, shortened_reason};
use futures_util::{FutureExt as _, future::LocalBoxFuture};
use tokio::time::sleep;
use tonic::Code;

/// How long a call may exceed the time for which a member holds it.
const RESPONSE_MARGIN: Duration = Duration::from_secs(3);
/// The delay after a failure. It doubles up to `RETRY_DELAY_MAX`.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Repeats a command's latest verdict, so that it reaches another member if one fails.
pub struct Confirmer<'a> {
    context: &'a Context,
    request: ConfirmRequest,
    /// The current call, after any delay. `None` while there is no verdict on the latest keys.
    call: Option<LocalBoxFuture<'a, Result<(), CallError>>>,
    /// The number of calls in a row that have failed.
    failures: u32,
    has_warned: bool,
}

/// A failed call, with the error if the user must act on it.
struct CallError(Option<CommandError>);

impl<'a> Confirmer<'a> {
    pub fn new(context: &'a Context, name: &str) -> Confirmer<'a> {
        let request = ConfirmRequest { watcher: name.to_owned(), ..ConfirmRequest::default() };
        Confirmer { context, request, call: None, failures: 0, has_warned: false }
    }

    /// Begins to report that the command has applied the state of `ranges` at `revision`, or why it
    /// rejects that state.
    pub fn report(&mut self, ranges: &[RangeRequest], revision: i64, rejection: Option<&str>) {
        let range = |it: &RangeRequest| WatchedRange {
            key: it.key.clone(),
            range_end: it.range_end.clone(),
        };
        self.request.ranges = ranges.iter().map(range).collect();
        self.request.revision = revision;
        self.request.rejected = rejection.map(shortened_reason).unwrap_or_default();
        self.call = None;
        if !ranges.is_empty() {
            self.start(Duration::ZERO);
        }
    }

    /// Stops reporting, because the keys may have changed.
    pub fn pause(&mut self) {
        self.call = None;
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
        } else {
            (self.failures, self.has_warned) = (0, false);
            Duration::ZERO
        };
        self.request.revision = self.request.revision.max(unchanged_until);
        self.start(delay);
    }

    fn start(&mut self, delay: Duration) {
        let (context, request) = (self.context, self.request.clone());
        let call = async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            confirm(context.client().await.map_err(|_| CallError(None))?, request).await
        };
        self.call = Some(call.boxed_local());
    }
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
