//! Delays the effect of a signal until the trial has been reverted.

use std::{
    future::pending,
    pin::pin,
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    error::CommandError,
    system::signals::{StopSignal, StopSignals},
};
use tokio::time::timeout;

/// How long one step may take after a signal. That leaves time to try another member.
const CANCELED_STEP_TIME: Duration = Duration::from_secs(2);

/// The signals that a job has caught.
#[derive(Default)]
pub struct Cancellation {
    signals: Option<StopSignals>,
    /// The first signal, and when it arrived.
    pub received: Option<(StopSignal, Instant)>,
}

impl Cancellation {
    /// Catches signals from now on. Until then, they end the process.
    pub fn listen(&mut self) -> Result<(), CommandError> {
        if self.signals.is_none() {
            let signals = StopSignals::all(&[]);
            self.signals = Some(signals.map_err(|error| CommandError::io("signals", &error))?);
        }
        Ok(())
    }

    /// Runs a step. The first signal abandons a read, and from then on, each step has little time.
    pub async fn limit<T>(
        &mut self,
        context: &Context,
        work: impl Future<Output = T>,
        is_read: bool,
    ) -> Option<T> {
        let mut work = pin!(work);
        if self.received.is_none() {
            let signal = async {
                let Some(signals) = &mut self.signals else { return pending().await };
                signals.next().await
            };
            tokio::select! {
                output = &mut work => return Some(output),
                signal = signal => self.received = Some((signal, Instant::now())),
            }
            if is_read {
                return None;
            }
        }
        let output = timeout(CANCELED_STEP_TIME, work).await.ok();
        if let (None, Ok(client)) = (&output, context.client().await) {
            client.leave(client.current_endpoint());
        }
        output
    }

    /// Returns the result of the command, unless a signal has arrived. That then ends the process.
    pub fn finish(
        &mut self,
        context: &Context,
        result: Result<(), CommandError>,
    ) -> Result<(), CommandError> {
        let received = self.received.map(|(signal, _)| signal);
        let Some(signal) = received.or_else(|| self.signals.as_mut()?.try_next()) else {
            return result;
        };
        if let Err(error) = &result {
            context.note_error(error);
        }
        signal.terminate_process()
    }
}
