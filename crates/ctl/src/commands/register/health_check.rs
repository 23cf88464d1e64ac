//! Repeats the health check of `callboard register`, and applies its thresholds.

use std::time::Duration;

use callboard_client::context::Context;
use tokio::{sync::watch, time::sleep};

use crate::commands::check_target::CheckTarget;

/// The longest interval between checks until the instance is healthy for the first time, so that a
/// service with a long TTL is still registered soon after it has started.
const STARTUP_INTERVAL: Duration = Duration::from_millis(500);

/// A health check of a service instance, with its interval and thresholds.
pub struct HealthCheck {
    /// The server or command that is checked.
    pub target: CheckTarget,
    /// The pause between checks, and the timeout of each.
    pub interval: Duration,
    /// The number of consecutive failures that make a healthy instance unhealthy.
    pub failures: u32,
    /// The number of consecutive passes that make an instance healthy.
    pub passes: u32,
}

impl HealthCheck {
    /// Runs the check repeatedly, and publishes whether the instance is healthy.
    pub async fn repeat(&self, context: &Context, health: &watch::Sender<bool>) -> ! {
        let mut last_failure = None;
        let mut interval = self.interval.min(STARTUP_INTERVAL);
        // The number of consecutive results that contradict the published health.
        let mut streak = 0;
        loop {
            let result = self.target.check_within(self.interval).await;
            let failure = result.err().map(|error| error.to_string());
            if let Some(cause) = failure.as_ref().filter(|_| failure != last_failure) {
                context.note(format_args!("{} failed: {cause}", self.target));
            }
            let has_passed = failure.is_none();
            streak = if has_passed == *health.borrow() { 0 } else { streak + 1 };
            if streak == if has_passed { self.passes } else { self.failures } {
                health.send_replace(has_passed);
                (streak, interval) = (0, self.interval);
            }
            last_failure = failure;
            sleep(interval).await;
        }
    }
}
