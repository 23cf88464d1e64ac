//! Waits until every watcher of some keys has been sent a change, for `watchers`, `put` and
//! `apply`.

use std::time::{Duration, Instant};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    progress::Progress,
    settings::parse_duration,
};
use callboard_common::activity::{Unavailable, WatchersReport};
use tokio::time::{sleep, timeout_at};

use super::{
    activity::{ActivityClient, missing_parts},
    watcher_text::{NAMED_MAX, count_watchers, describe},
};

/// The interval between two checks.
pub const INTERVAL: Duration = Duration::from_millis(200);
/// How long the last check may take beyond the timeout. It covers a member's wait for the others.
const LAST_CHECK: Duration = Duration::from_secs(5);

/// How long to wait, and for how many watchers. The command's option to wait, or the group of
/// them, has the ID `wait`.
#[derive(clap::Args, Clone, Copy, Debug)]
pub struct WaitOptions {
    /// How long to wait for the watchers. With --applied-by, each step of the rollout gets this long
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "wait")]
    #[arg(value_parser = parse_duration)]
    pub timeout: Duration,
    /// Fail unless there are at least this many watchers (by default, one). With this option, the
    /// command does not wait for further watchers that a restarted member may have forgotten
    #[arg(long, value_name = "N", requires = "wait", hide_short_help = true)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    at_least: Option<u32>,
}

/// A wait for watchers. A watch that is disconnected after it was created, without having been sent
/// the change, counts as behind.
pub struct DeliveryWait {
    options: WaitOptions,
    created: Instant,
}

impl DeliveryWait {
    /// Prepares to wait for a change that is about to be written. Fails if the report is denied or
    /// no endpoint serves it, so that the change is not written in that case.
    pub async fn before_write(
        context: &Context,
        options: WaitOptions,
        keys: &str,
    ) -> Result<DeliveryWait, CommandError> {
        let client = ActivityClient::new(context).await?;
        let probe =
            client.get::<WatchersReport>(&format!("/watchers?{keys}&revision=0&limit=1")).await;
        probe.map_err(|error| {
            let hint = "nothing was written, because the watchers cannot be listed";
            CommandError { status: ExitStatus::Error, ..error }.with_hint(hint)
        })?;
        Ok(DeliveryWait::new(options))
    }

    /// Prepares to wait for a change that has been written.
    pub fn new(options: WaitOptions) -> DeliveryWait {
        DeliveryWait { options, created: Instant::now() }
    }

    /// Waits for the watchers that `parameters` select. Returns the last report, if there is one,
    /// and the outcome. Every failure has the exit status 1.
    pub async fn run(
        &self,
        context: &Context,
        parameters: &str,
        revision: u64,
    ) -> (Option<WatchersReport>, Result<(), CommandError>) {
        let client = match ActivityClient::new(context).await {
            Ok(client) => client,
            Err(error) => return (None, Err(CommandError { status: ExitStatus::Error, ..error })),
        };
        let _progress = Progress::waiting(context, "waiting for the watchers");
        let deadline = Instant::now() + self.options.timeout;
        loop {
            // The members evaluate this a moment later, and must still see the whole wait.
            let millis = (self.created.elapsed() + INTERVAL).as_millis();
            let target = format!(
                "/watchers?{parameters}&revision={revision}&disconnected_within={millis}ms"
            );
            let response =
                timeout_at((deadline + LAST_CHECK).into(), client.watchers(&target)).await;
            let (report, problems) = match response {
                Ok(Ok(report)) => {
                    let problems = problems(&report, revision, self.options.at_least);
                    (Some(report), problems)
                }
                Ok(Err(error)) if error.is_outage() => (None, vec![error.message]),
                Ok(Err(error)) => {
                    return (None, Err(CommandError { status: ExitStatus::Error, ..error }));
                }
                Err(_) => (None, vec!["no endpoint responds".to_owned()]),
            };
            if problems.is_empty() {
                return (report, Ok(()));
            }
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                let problems = problems.join("\n");
                let message = format!("timed out waiting for revision {revision} to be sent");
                return (report, Err(CommandError::failure(format!("{message}\n{problems}"))));
            }
            sleep(INTERVAL.min(time_left)).await;
        }
    }

    /// Waits after a write, and reports the outcome on standard error.
    pub async fn after_write(
        &self,
        context: &Context,
        parameters: &str,
        revision: i64,
    ) -> Result<(), CommandError> {
        let (report, outcome) = self.run(context, parameters, revision as u64).await;
        outcome.map_err(|error| error.with_hint("the store has the change nevertheless"))?;
        context.note(confirmation(revision as u64, report.map_or(0, |report| report.distinct)));
        Ok(())
    }
}

/// Says what a successful wait has established.
pub fn confirmation(revision: u64, watchers: usize) -> String {
    format!(
        "revision {revision} has been sent to {}: written to the connection, not necessarily applied",
        count_watchers(watchers)
    )
}

/// Returns the reasons why the report does not confirm that `revision` has been sent.
fn problems(report: &WatchersReport, revision: u64, at_least: Option<u32>) -> Vec<String> {
    let mut unavailable = report.unavailable.clone();
    // If all expected watchers are listed, a restart has lost none of them. The number proves
    // nothing about pollers that cannot be told apart, because one can be listed in place of another.
    if at_least.is_some_and(|expected| report.distinct >= expected as usize) {
        unavailable.retain(|member| !member.has_restarted());
    }
    let mut problems = missing_parts(&unavailable);
    if at_least.is_none() && unavailable.iter().any(Unavailable::has_restarted) {
        problems.push("if you know how many watchers there are, pass --at-least".to_owned());
    }
    let at_least = at_least.unwrap_or(1) as usize;
    if report.revision < revision {
        problems.push(format!("the member has only reached revision {}", report.revision));
    }
    match report.distinct {
        0 => problems.push("no watchers were found for these keys".to_owned()),
        total if total < at_least => {
            problems.push(format!("found {}, expected at least {at_least}", count_watchers(total)));
        }
        _ => {}
    }
    if report.behind > 0 {
        problems.push(format!(
            "not sent to {} of {}:",
            report.behind,
            count_watchers(report.total)
        ));
        let behind = report.watchers.iter().filter(|watcher| watcher.behind).take(NAMED_MAX);
        let named: Vec<String> = behind.map(describe).collect();
        let more = report.behind.saturating_sub(named.len());
        problems.extend(named);
        problems.extend((more > 0).then(|| format!("  and {more} more")));
    }
    problems
}
