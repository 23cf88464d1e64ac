//! Waits until named watchers have applied or rejected a change, for `--applied-by`.

use std::{
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    progress::Progress,
};
use callboard_common::{
    activity::Unavailable,
    named_watchers::{NamedWatcher, NamedWatchers, Verdict},
};
use serde::Deserialize;
use tokio::time::{sleep, timeout_at};

use super::{
    activity::{ActivityClient, missing_parts, one_line},
    delivery::{INTERVAL, LAST_CHECK, NAMED_MAX, count_watchers},
};

/// The part of `/watchers` that the wait needs. The response of a member before 0.8.0 does not match
/// it, so the client tries the next endpoint.
#[derive(Deserialize)]
struct NamedReport {
    revision: i64,
    named: NamedWatchers,
    unavailable: Vec<Unavailable>,
}

/// A wait for named watchers. Only those that have been running since it was created count.
pub struct VerdictWait<'a> {
    context: &'a Context,
    client: ActivityClient,
    /// The parameter of `/watchers` that selects the keys.
    keys: String,
    expected: usize,
    timeout: Duration,
    created: Instant,
}

impl<'a> VerdictWait<'a> {
    /// Prepares to wait for a change that is about to be written. Fails if the report is denied or
    /// no endpoint serves it, so that the change is not written in that case.
    pub async fn before_write(
        context: &'a Context,
        keys: String,
        expected: usize,
        timeout: Duration,
    ) -> Result<VerdictWait<'a>, CommandError> {
        let client = ActivityClient::new(context).await?;
        let probe =
            client.get::<NamedReport>(&format!("/watchers?{keys}&revision=0&limit=1")).await;
        probe.map_err(|error| {
            let hint = if error.status == ExitStatus::BadConnection {
                "nothing was written, because no member of 0.8.0 or later lists the watchers"
            } else {
                "nothing was written, because the watchers cannot be listed"
            };
            CommandError { status: ExitStatus::Error, ..error }.with_hint(hint)
        })?;
        Ok(VerdictWait { context, client, keys, expected, timeout, created: Instant::now() })
    }

    /// Waits for the state at the last of the `written` revisions. If that range is empty, the keys
    /// were already in that state. Returns the number of watchers that have applied it.
    pub async fn run(&self, written: &RangeInclusive<i64>) -> Result<usize, CommandError> {
        let _progress = Progress::waiting(self.context, "waiting for the watchers");
        let (revision, deadline) = (*written.end(), Instant::now() + self.timeout);
        let change =
            (!written.is_empty()).then(|| format!("&changed_after={}", written.start() - 1));
        let (keys, change) = (&self.keys, change.unwrap_or_default());
        loop {
            let millis = self.created.elapsed().as_millis() + 1;
            let target = format!(
                "/watchers?{keys}&revision={revision}{change}&disconnected_within={millis}ms\
                 &limit={NAMED_MAX}"
            );
            let response = self.client.get::<NamedReport>(&target);
            // No error ends the wait, because a single member can be the cause.
            let problems = match timeout_at((deadline + LAST_CHECK).into(), response).await {
                Ok(Ok(report)) if report.revision < revision => {
                    vec![format!("the member has only reached revision {}", report.revision)]
                }
                Ok(Ok(report)) => match self.judge(report, revision) {
                    Ok(outcome) => return outcome,
                    Err(problems) => problems,
                },
                Ok(Err(error)) => vec![error.message],
                Err(_) => vec!["no endpoint responds".to_owned()],
            };
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                let message = format!("timed out waiting for revision {revision} to be applied");
                return Err(CommandError::failure(format!("{message}\n{}", problems.join("\n"))));
            }
            sleep(INTERVAL.min(time_left)).await;
        }
    }

    /// Returns the outcome of the wait, or the reasons why it continues.
    fn judge(
        &self,
        NamedReport { named, mut unavailable, .. }: NamedReport,
        revision: i64,
    ) -> Result<Result<usize, CommandError>, Vec<String>> {
        if named.rejected > 0 {
            let who = count_watchers(named.rejected);
            let lines = describe(&named, Verdict::Rejected, named.rejected).join("\n");
            let message = format!("revision {revision} was rejected by {who}:\n{lines}");
            return Ok(Err(CommandError::failure(message)));
        }
        // A watcher repeats its verdict, so a restart loses none, and a failed member's watchers
        // report to the others. To wait for that member would revert every change while it is down.
        unavailable.retain(|member| !member.has_restarted());
        let missing = missing_parts(&unavailable);
        if named.applied >= self.expected {
            for line in &missing {
                self.context.note(line);
            }
            return Ok(Ok(named.applied));
        }
        let applied = count_watchers(named.applied);
        let mut problems = vec![format!("applied by {applied}, expected {}", self.expected)];
        problems.extend(describe(&named, Verdict::Pending, named.pending));
        if named.total() < self.expected {
            problems.extend(describe(&named, Verdict::Applied, named.applied));
            problems.push(format!("found only {} with a name", count_watchers(named.total())));
        }
        Err([problems, missing].concat())
    }
}

/// Returns a line for each listed watcher in a state, which `count` watchers are in.
fn describe(named: &NamedWatchers, state: Verdict, count: usize) -> Vec<String> {
    let line = |NamedWatcher { name, user, reason, absent_seconds, .. }: &NamedWatcher| {
        let who = if user.is_empty() { name.clone() } else { format!("{name} ({user})") };
        let what = match (state, reason, absent_seconds) {
            (Verdict::Rejected, Some(reason), _) => reason.clone(),
            (_, Some(reason), _) => format!("pending, and rejects an earlier state: {reason}"),
            (Verdict::Pending, None, Some(seconds)) => {
                format!("pending, last seen {seconds:.0}s ago")
            }
            _ => state.name().to_owned(),
        };
        format!("  {}", one_line(&format!("{who}: {what}")))
    };
    let listed = named.watchers.iter().filter(|watcher| watcher.state == state);
    let mut lines: Vec<String> = listed.map(line).collect();
    let more = count.saturating_sub(lines.len());
    lines.extend((more > 0).then(|| format!("  and {more} more {}", state.name())));
    lines
}
