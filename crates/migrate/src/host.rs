//! Gives the engine the real clock and the terminal.

use std::time::Duration;

use callboard_client::context::Context;
use tokio::time::Instant;

use crate::engine::contract::Host;

/// Implements [`Host`] with the system clock and standard error.
pub struct SystemHost<'a> {
    context: &'a Context,
    started: Instant,
}

impl<'a> SystemHost<'a> {
    pub fn new(context: &'a Context) -> SystemHost<'a> {
        SystemHost { context, started: Instant::now() }
    }
}

impl Host for SystemHost<'_> {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn note(&self, message: String) {
        self.context.note(message);
    }
}
