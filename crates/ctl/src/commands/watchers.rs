//! `callboard watchers`: lists the watchers of a prefix, or waits until they have been sent a
//! change.

use std::{ffi::OsString, time::Duration};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{
        Report, Table, Text, TextColor,
        paging::{PageOptions, next_page_line},
        to_json,
    },
    settings::Format,
};
use callboard_common::{
    activity::{WatcherStatus, WatchersReport},
    go_values::format_duration,
    named_watchers::{LockState, NamedWatcher, NamedWatchers},
    trials::OpenTrial,
};

use crate::cluster::{
    activity::{
        ActivityClient, lock_obstacles, one_line, prefix_parameter, require_complete, shown_key,
    },
    delivery::{self, DeliveryWait, WaitOptions},
    watcher_text::{self, count_watchers},
};

/// List the watchers of a prefix, or wait until they have been sent a change
///
/// Combines the watches and long polls of all members and APIs. A watcher is behind if a change to
/// these keys has not been sent to it. "Sent" means written to its connection, not applied by its
/// program. A second table shows whether each named watcher has applied or rejects the keys, and
/// whether it holds its rolling lock or waits for it. Open trials follow. Exits with status 1 if a member does not
/// respond. With authentication enabled, this needs the permission to write the whole prefix.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard watchers /app/
  callboard put /app/mode fast --applied-by all    # writes, and waits for the named watchers")]
pub struct WatchersArgs {
    /// The prefix of the keys. An empty one selects all keys
    prefix: OsString,
    /// Wait until every watcher has been sent the changes up to this revision. Exits with status 1
    /// at the timeout if one has not, if there are none, or if a member does not respond
    #[arg(id = "wait", long = "wait-for", value_name = "REVISION")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..), conflicts_with_all = ["limit", "after"])]
    wait_for: Option<u64>,
    #[command(flatten)]
    wait_options: WaitOptions,
    #[command(flatten)]
    page: PageOptions,
}

pub async fn run(context: &Context, args: WatchersArgs) -> Result<(), CommandError> {
    let keys = prefix_parameter(&to_bytes(&args.prefix));
    let Some(revision) = args.wait_for else {
        let target = format!("/watchers?{keys}&{}", args.page.query());
        let report = ActivityClient::new(context).await?.watchers(&target).await?;
        context.print(&WatcherList(&report))?;
        return require_complete(&report.unavailable);
    };
    let (report, outcome) =
        DeliveryWait::new(args.wait_options).run(context, &keys, revision).await;
    match report {
        Some(report) if context.output.format != Format::Simple => {
            context.print(&WatcherList(&report))?;
        }
        Some(report) if outcome.is_ok() => {
            let line = delivery::confirmation(revision, report.distinct) + "\n";
            context.output.write(line.as_bytes())?;
        }
        _ => {}
    }
    outcome
}

fn table(report: &WatchersReport) -> Table {
    let row = |watcher: &WatcherStatus| {
        let state = if watcher.behind { "behind" } else { "current" };
        let absence = watcher_text::absence(watcher).map(|text| format!(", {text}"));
        vec![
            one_line(&watcher.client.user),
            one_line(&watcher.client.address),
            one_line(&watcher.client.forwarded_for),
            one_line(&watcher.client.agent),
            one_line(&watcher.member),
            one_line(&watcher.api) + if watcher.long_poll { " poll" } else { "" },
            watcher_text::range(watcher),
            format_duration(Duration::from_secs(watcher.age_seconds as u64)),
            watcher.sent_revision.to_string(),
            format!("{state}{}", absence.unwrap_or_default()),
        ]
    };
    let headings = [
        "User",
        "Address",
        "Forwarded for (unverified)",
        "Agent",
        "Member",
        "API",
        "Keys",
        "Age",
        "Last sent",
        "State",
    ];
    let rows = report.watchers.iter().map(row).collect();
    Table { headings: headings.map(str::to_owned).into(), rows }.without_empty_columns()
}

fn named_table(named: &NamedWatchers) -> Table {
    let row = |watcher: &NamedWatcher| {
        let absence = watcher.absent_seconds.filter(|seconds| *seconds >= 1.0);
        let absence = absence.map(|seconds| format!(", last seen {seconds:.0}s ago"));
        let lock = match watcher.lock {
            Some(LockState::Holding) => "holding",
            Some(LockState::Waiting) => "waiting",
            None => "",
        };
        let reason = watcher.pending_reason.as_ref().or(watcher.reason.as_ref());
        vec![
            one_line(&watcher.name),
            one_line(&watcher.user),
            one_line(&watcher.member),
            format!("{}{}", watcher.state.name(), absence.unwrap_or_default()),
            lock.to_owned(),
            one_line(reason.map_or("", String::as_str)),
        ]
    };
    let headings = ["Name", "User", "Member", "State", "Lock", "Reason"].map(str::to_owned).into();
    Table { headings, rows: named.watchers.iter().map(row).collect() }.without_empty_columns()
}

fn describe_trial(
    OpenTrial { revision, user, age_seconds, keys, first_key }: &OpenTrial,
) -> String {
    let user = if user.is_empty() { String::new() } else { format!(" by {}", one_line(user)) };
    let age = format_duration(Duration::from_secs(*age_seconds as u64));
    let more = if *keys > 1 { format!(" and {} more", keys - 1) } else { String::new() };
    let first = if *keys == 0 { "no keys".to_owned() } else { shown_key(first_key) };
    format!("On trial for {age}: revision {revision}{user}, with {first}{more}.")
}

/// The result of `watchers`.
struct WatcherList<'a>(&'a WatchersReport);

impl Report for WatcherList<'_> {
    fn simple(&self, text: &mut Text) {
        if !self.0.watchers.is_empty() {
            text.table(&table(self.0), |heading, content| {
                (heading == "State" && content.starts_with("behind")).then_some(TextColor::Red)
            });
        }
        next_page_line(text, self.0.next.as_deref(), self.0.total);
        let (watchers, revision) = (count_watchers(self.0.total), self.0.revision);
        let scope =
            if self.0.unavailable.is_empty() { "" } else { " on the members that responded" };
        text.line(&match (self.0.total, self.0.behind) {
            (0, _) => format!("No watchers{scope}."),
            (_, 0) => format!("{watchers}{scope}, all current at revision {revision}."),
            (_, behind) => format!("{watchers}{scope}, {behind} behind at revision {revision}."),
        });
        let WatchersReport { total, distinct, named, .. } = self.0;
        if distinct < total {
            text.line(&format!(
                "Some may belong to the same program, so --at-least counts {distinct}."
            ));
        }
        if named.total() > 0 {
            text.line("");
            text.table(&named_table(named), |heading, content| {
                (heading == "State" && content.starts_with("rejected")).then_some(TextColor::Red)
            });
            let NamedWatchers { applied, pending, rejected, .. } = named;
            text.line(&format!(
                "Named: {applied} applied, {pending} pending, {rejected} rejected."
            ));
            for line in lock_obstacles(named) {
                text.line(&format!("Blocked: {line}."));
            }
        }
        for trial in &self.0.trials {
            text.line(&describe_trial(trial));
        }
    }

    fn callboard_table(&self) -> Option<Table> {
        Some(table(self.0))
    }

    fn json(&self) -> Option<String> {
        to_json(self.0)
    }
}
