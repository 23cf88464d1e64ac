//! The inputs of a watch stream that do not come from Store: client requests, the progress timer
//! and shutdown.
//!
//! They are rare compared with events, so their sources are polled only after one of them has woken
//! the task.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::{
    http::{
        v3::{RequestStream, error::RpcError, pb::etcdserverpb::WatchRequest},
        wake_tracker::WakeTracker,
    },
    service::{ApiContext, error::RequestError},
};

/// The sources of [`ExternalEvent`].
pub struct ExternalEvents {
    wakes: WakeTracker,
    interrupted: Pin<Box<dyn Future<Output = RequestError>>>,
    /// `None` after the client half-closes. Its watches continue.
    requests: Option<RequestStream<WatchRequest>>,
    timer: Interval,
}

/// An input that does not come from Store.
pub enum ExternalEvent {
    /// The client sent a request, or its stream failed.
    Request(Result<WatchRequest, RpcError>),
    /// The client has half-closed the stream.
    RequestsEnded,
    /// The progress interval has passed.
    Tick,
    /// The member is shutting down, or cannot write to its disk.
    Interrupted(RequestError),
}

impl ExternalEvents {
    /// Combines the requests of a stream with the member's progress interval and shutdown signal.
    pub fn new(api: &Arc<ApiContext>, requests: RequestStream<WatchRequest>) -> ExternalEvents {
        let mut timer = interval(timer_period(api.settings.watch_progress_interval));
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        timer.reset(); // without this the first tick fires at once
        let api = Arc::clone(api);
        let interrupted = Box::pin(async move { api.watches_interrupted().await });
        ExternalEvents {
            wakes: WakeTracker::default(),
            interrupted,
            requests: Some(requests),
            timer,
        }
    }

    /// Returns the next event. Ticks are returned only if `wants_ticks`.
    pub fn poll(&mut self, cx: &Context<'_>, wants_ticks: bool) -> Poll<ExternalEvent> {
        let Some(mut cx) = self.wakes.take_woken(cx) else { return Poll::Pending };
        let event = if let Poll::Ready(error) = self.interrupted.as_mut().poll(&mut cx) {
            ExternalEvent::Interrupted(error)
        } else if let Some(event) = poll_request(&mut self.requests, &mut cx) {
            event
        } else if wants_ticks && self.timer.poll_tick(&mut cx).is_ready() {
            ExternalEvent::Tick
        } else {
            return Poll::Pending;
        };
        self.wakes.set_woken();
        Poll::Ready(event)
    }
}

/// Clamps the configured interval to a period that a tokio timer accepts.
fn timer_period(interval: Duration) -> Duration {
    /// Effectively infinite, yet small enough to add to the current time.
    const MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
    interval.clamp(Duration::from_millis(1), MAX)
}

fn poll_request(
    requests: &mut Option<RequestStream<WatchRequest>>,
    cx: &mut Context<'_>,
) -> Option<ExternalEvent> {
    match requests.as_mut()?.as_mut().poll_next(cx) {
        Poll::Pending => None,
        Poll::Ready(None) => {
            *requests = None;
            Some(ExternalEvent::RequestsEnded)
        }
        Poll::Ready(Some(request)) => Some(ExternalEvent::Request(request)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix::test]
    async fn any_interval_makes_a_valid_timer() {
        for period in
            [Duration::ZERO, Duration::from_nanos(1), Duration::from_mins(10), Duration::MAX]
        {
            let mut timer = interval(timer_period(period));
            timer.reset();
            assert!(timer.period() >= Duration::from_millis(1), "{period:?}");
        }
    }
}
