//! Progress indicator on standard error, shown once a command has run for more than a second.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::task::JoinHandle;

use crate::{context::Context, settings::Program};

/// The delay before progress is shown.
const DELAY: Duration = Duration::from_secs(1);

/// A progress line, cleared on drop.
pub struct Progress {
    bar: ProgressBar,
    delay: Option<JoinHandle<()>>,
}

impl Progress {
    /// Shows that the command is waiting.
    pub fn waiting(context: &Context, message: impl Into<String>) -> Progress {
        Progress::start(context, ProgressBar::no_length(), "{spinner} {msg} ({elapsed})", message)
    }

    /// Shows how many of `total` items are done.
    pub fn counting(context: &Context, total: u64, message: impl Into<String>) -> Progress {
        let template = "{msg} {wide_bar} {human_pos}/{human_len}, {eta} left";
        Progress::start(context, ProgressBar::new(total), template, message)
    }

    fn start(
        context: &Context,
        bar: ProgressBar,
        template: &str,
        message: impl Into<String>,
    ) -> Progress {
        bar.set_draw_target(ProgressDrawTarget::hidden());
        let style = ProgressStyle::with_template(template);
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        bar.set_message(message.into());
        let is_wanted = context.program == Program::Callboard
            && io::stderr().is_terminal()
            && !context.is_quiet.get();
        let delay = is_wanted.then(|| {
            let bar = bar.clone();
            tokio::spawn(async move {
                tokio::time::sleep(DELAY).await;
                bar.set_draw_target(ProgressDrawTarget::stderr());
                bar.enable_steady_tick(Duration::from_millis(200));
            })
        });
        Progress { bar, delay }
    }

    /// Adds to the number of completed items.
    pub fn add(&self, count: u64) {
        self.bar.inc(count);
    }

    /// Sets the number of completed items.
    pub fn set(&self, count: u64) {
        self.bar.set_position(count);
    }

    /// Changes the text.
    pub fn set_message(&self, message: impl Into<String>) {
        self.bar.set_message(message.into());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(delay) = &self.delay {
            delay.abort();
        }
        self.bar.finish_and_clear();
    }
}
