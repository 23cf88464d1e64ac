//! Reports the progress of a migration to users and scripts.

use std::time::{Duration, Instant};

use callboard_client::{
    context::Context, error::CommandError, progress::Progress, settings::Format,
};
use serde::Serialize;

use crate::{
    cluster::V3Cluster,
    engine::{Activity, Status},
};

/// How often to update the progress display and poll the source's revision.
const INTERVAL: Duration = Duration::from_secs(1);
/// How often a line is printed if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The status line that is printed with `-w json`.
#[derive(Serialize)]
struct Line {
    phase: Activity,
    keys: u64,
    written: u64,
    rate: u64,
    revision: i64,
    source_revision: i64,
    target_revision: i64,
    lag: Option<i64>,
}

impl Status {
    /// Returns how many revisions the target lags behind, or `None` during the initial copy.
    fn lag(&self) -> Option<i64> {
        let lag = self.source_revision.get() - self.revision.get();
        (self.activity.get() == Activity::Following).then_some(lag.max(0))
    }

    /// Prints progress until the future is dropped. Calls `when_current` once, when the target has
    /// caught up.
    pub async fn report(
        &self,
        context: &Context,
        source: &V3Cluster<'_>,
        when_current: impl FnOnce(),
    ) -> Result<!, CommandError> {
        let progress = Progress::waiting(context, "comparing the clusters");
        let mut when_current = Some(when_current);
        let mut printed: Option<(Instant, Activity)> = None;
        let (mut before, mut looked_at) = (self.done(), Instant::now());
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.is_standing_by.get() {
                progress.set_message("keeping leases alive".to_owned());
                continue;
            }
            // The engine does not poll it while it waits for the target.
            let revision = source.revision().await?;
            self.source_revision.update(|known| known.max(revision));
            let seconds = looked_at.elapsed().as_secs_f64();
            let rate = (self.done().saturating_sub(before) as f64 / seconds) as u64;
            (before, looked_at) = (self.done(), Instant::now());
            let is_current = self.lag() == Some(0);
            progress.set_message(self.text(rate));
            let is_due = printed.is_none_or(|(at, phase)| {
                at.elapsed() >= LINE_INTERVAL || phase != self.activity.get()
            });
            let is_first = is_current && when_current.is_some();
            if (is_due || is_first) && !context.output.is_human_readable {
                printed = Some((Instant::now(), self.activity.get()));
                let line = if context.output.format == Format::Json {
                    serde_json::to_string(&self.line(rate)).unwrap_or_default()
                } else {
                    self.text(rate)
                };
                context.output.write(format!("{line}\n").as_bytes())?;
            }
            if let (true, Some(when_current)) = (is_first, when_current.take_if(|_| is_first)) {
                when_current();
            }
        }
    }

    fn done(&self) -> u64 {
        if self.activity.get() == Activity::Copying { self.keys.get() } else { self.written.get() }
    }

    fn text(&self, rate: u64) -> String {
        let (keys, written, revision) = (self.keys.get(), self.written.get(), self.revision.get());
        match (self.activity.get(), self.lag()) {
            (Activity::Comparing, _) => format!("comparing the clusters: {keys} keys"),
            (Activity::Copying, _) => {
                format!("copying: {keys} keys compared, {written} written, {rate} keys/s")
            }
            (Activity::Following, Some(0)) => {
                format!("up to date at revision {revision}, {rate} changes/s")
            }
            (Activity::Following, lag) => {
                let lag = lag.unwrap_or_default();
                format!("at revision {revision}, {lag} revisions behind, {rate} changes/s")
            }
        }
    }

    fn line(&self, rate: u64) -> Line {
        Line {
            phase: self.activity.get(),
            keys: self.keys.get(),
            written: self.written.get(),
            rate,
            revision: self.revision.get(),
            source_revision: self.source_revision.get(),
            target_revision: self.target_revision.get(),
            lag: self.lag(),
        }
    }
}
