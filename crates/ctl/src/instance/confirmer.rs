//! Sends the reports of a named instance to the cluster.

use std::{future::pending, mem, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{api::callboardpb::ConfirmRequest, client::Client},
};
use callboard_common::named_watchers::CONFIRM_TIME;
use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::link::Link;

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
    /// The revision in the engine's last report. That of `request` may be later, if the keys are the same.
    reported_revision: i64,
    /// The current call, after any delay. `None` without keys, and after the final report.
    call: Option<LocalBoxFuture<'a, Result<(), CallError>>>,
    /// The number of calls in a row that have failed.
    failures: u32,
    has_warned: bool,
}

/// A failed call, with the error if the user must act on it.
struct CallError(Option<CommandError>);

impl<'a> Confirmer<'a> {
    pub fn new(context: &'a Context, watcher: String) -> Confirmer<'a> {
        let request = ConfirmRequest { watcher, process: Client::process_id(), ..<_>::default() };
        Confirmer {
            context,
            request,
            reported_revision: 0,
            call: None,
            failures: 0,
            has_warned: false,
        }
    }

    /// Repeats the latest report, and replaces the call when there is another.
    pub async fn serve<C: Clone + PartialEq>(&mut self, link: &Link<C>) -> ! {
        loop {
            tokio::select! {
                biased;
                report = link.reports.take() => self.replace(report),
                () = self.repeat(|| link.watched_until.get()) => {}
            }
        }
    }

    fn replace(&mut self, mut report: ConfirmRequest) {
        let last = mem::take(&mut self.request);
        if mem::replace(&mut self.reported_revision, report.revision) == report.revision {
            report.revision = last.revision;
        }
        let ConfirmRequest { watcher, process, sequence, .. } = last;
        self.request = ConfirmRequest { watcher, process, sequence, ..report };
        self.start(Duration::ZERO);
    }

    fn is_final(&self) -> bool {
        self.request.stopped || self.request.crashed
    }

    /// Gives the last report time to reach a member, which remembers it after the command has exited.
    pub async fn flush<C: Clone + PartialEq>(&mut self, link: &Link<C>) {
        if let Some(report) = link.reports.try_take() {
            self.replace(report);
        }
        let repeat = async {
            while self.call.is_some() {
                self.repeat(|| 0).await;
            }
        };
        _ = timeout(FLUSH_TIME, repeat).await;
    }

    /// Waits until the current call has ended, and prepares the next. The keys are known not to have
    /// changed up to `unchanged_until`, which keeps the verdict ahead of compaction. Cancel safe.
    async fn repeat(&mut self, unchanged_until: impl Fn() -> i64) {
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
            self.request.revision = self.request.revision.max(unchanged_until());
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
            "{} runs etcd, which has no named watchers",
            client.current_endpoint()
        ))),
        Some(Code::InvalidArgument) if !error.is_outdated_token() => Some(error.into()),
        _ => None,
    }))
}
