//! `callboard history`: lists recent changes to a key or folder.

use std::{collections::BTreeSet, ffi::OsString, fmt::Write as _};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Report, Text, diff::KeyDiff, to_json},
    rpc::api::{
        callboardpb::KeyChange,
        mvccpb::{Event, event::EventType},
    },
    settings::Format,
};
use jiff::{Timestamp, tz::TimeZone};
use ratatui::crossterm::terminal;
use serde::Serialize;

use crate::keys::{
    history::{self, HistoryTarget},
    kept::{ChangeLog, TRACK_HINT, revision_of},
    revision_times,
    transactions::read_keys,
    undone::UndoneTrials,
};

/// Marks a change with which the cluster has undone a deployment.
const REVERT_MARK: &str = "automatic revert";

/// List recent changes to a key or folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard history /app/db/host
  callboard history /app/ -p     also show the lines that changed
  callboard revert /app/db/host --to 1234

The history is available back to the last compaction. `callboard track` keeps it longer, and records
the users. Into a pipe, each line has these fields, separated by tabs: revision, kind, key, value, time
and user. If the cluster has undone a failed deployment, `automatic revert` follows.")]
pub struct HistoryArgs {
    /// The key or folder
    name: OsString,
    /// The number of changes to list, newest first (0 for all)
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
    limit: usize,
    /// Show the lines that changed
    #[arg(long, short)]
    patch: bool,
}

pub async fn run(context: &Context, args: HistoryArgs) -> Result<(), CommandError> {
    let name = to_bytes(&args.name);
    // One extra change reveals whether the list is truncated.
    let limit = if args.limit == 0 { 0 } else { args.limit.saturating_add(1) };
    let (target, mut log) = history::find_with_changes(context, &name, limit).await?;
    let is_complete = limit == 0 || log.changes.len() < limit;
    if !is_complete {
        log.changes.pop();
    }
    if log.changes.is_empty() {
        // Either the key never existed or its history has been compacted.
        HistoryTarget::require(context, &target.name, &[0]).await?;
    }
    if context.output.format != Format::Json && !log.has_details {
        revision_times::add_times(context, &mut log.changes).await;
    }
    let oldest = log.changes.last().map_or(i64::MAX, revision_of);
    let reverts = UndoneTrials::list(context, &target, oldest - 1).await?.automatic_reverts();
    if args.patch {
        print_patches(context, &log, &reverts).await?;
    } else {
        context.print(&ChangeList { is_folder: target.is_folder, is_complete, log, reverts })?;
    }
    if !is_complete {
        context.note("older changes are not shown; --limit 0 lists all");
    }
    Ok(())
}

fn time_of(change: &KeyChange) -> Option<Timestamp> {
    Timestamp::from_nanosecond(change.time.into()).ok().filter(|_| change.time != 0)
}

/// Returns how many digits after the seconds give each revision its own time, so that `--to` can
/// select it. Whole seconds would select the state before the change.
fn fraction_digits(changes: &[KeyChange]) -> usize {
    let differs = |pair: &[KeyChange], unit: i64| {
        pair[0].time == pair[1].time || pair[0].time / unit != pair[1].time / unit
    };
    let mut units = [(3, 1_000_000), (6, 1000)].into_iter();
    let found = units.find(|(_, unit)| changes.windows(2).all(|pair| differs(pair, *unit)));
    found.map_or(9, |(digits, _)| digits)
}

/// Returns the local time of a change, which is empty if it is unknown.
fn local_time(change: &KeyChange, digits: usize) -> String {
    let Some(time) = time_of(change) else { return String::new() };
    let seconds = time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S");
    let fraction = format!(".{:09}", change.time % 1_000_000_000);
    format!("{seconds}{}", &fraction[..=digits])
}

/// Returns the time of a change in UTC and without spaces, for scripts. It is empty if it is unknown.
fn universal_time(change: &KeyChange) -> String {
    time_of(change).map_or_default(|time| format!("{time:.6}"))
}

async fn print_patches(
    context: &Context,
    log: &ChangeLog,
    reverts: &BTreeSet<i64>,
) -> Result<(), CommandError> {
    let digits = fraction_digits(&log.changes);
    for change in &log.changes {
        let mut text = context.output.text();
        let revision = revision_of(change);
        let bold = if context.output.has_colors { ("\x1b[33m", "\x1b[0m") } else { ("", "") };
        _ = write!(text, "{}revision {revision}{}", bold.0, bold.1);
        let is_human_readable = context.output.is_human_readable;
        let time =
            if is_human_readable { local_time(change, digits) } else { universal_time(change) };
        let user = text.compact(change.user.as_bytes());
        let mark = if reverts.contains(&revision) { REVERT_MARK } else { "" };
        for detail in [&time, &user, mark].iter().filter(|detail| !detail.is_empty()) {
            _ = write!(text, "  {detail}");
        }
        text.line("");
        let key_value = change.kv.clone().unwrap_or_default();
        let before = if log.has_details {
            change.prev_kv.clone()
        } else {
            match read_keys(context, [key_value.key.clone()], revision - 1).await {
                Ok(mut before) => before.pop().flatten(),
                Err(error) if history::is_compacted(&error) => None,
                Err(error) => return Err(error),
            }
        };
        let before = before.as_ref().map(|before| &before.value[..]);
        let after = (!change.deleted).then_some(&key_value.value[..]);
        KeyDiff { key: &key_value.key, before, after }.print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
        if change.prev_kv_unknown && (change.deleted || key_value.version > 1) {
            context.note(format_args!("the value before revision {revision} was not kept"));
        }
    }
    Ok(())
}

struct ChangeList {
    is_folder: bool,
    is_complete: bool,
    log: ChangeLog,
    /// The revisions of the automatic reverts.
    reverts: BTreeSet<i64>,
}

/// A change as JSON: etcd's event, and what is known beyond it.
#[derive(Serialize)]
struct ChangeJson<'a> {
    #[serde(flatten)]
    event: Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    automatic_revert: bool,
}

fn kind(change: &KeyChange) -> &'static str {
    match &change.kv {
        _ if change.deleted => "deleted",
        Some(key_value) if key_value.version == 1 && change.prev_kv.is_none() => "new",
        _ => "changed",
    }
}

impl Report for ChangeList {
    fn simple(&self, text: &mut Text) {
        for change in &self.log.changes {
            let key_value = change.kv.clone().unwrap_or_default();
            _ = write!(text, "{}\t{}\t", revision_of(change), kind(change));
            text.data(&key_value.key);
            let value = if change.deleted { String::new() } else { text.compact(&key_value.value) };
            let user = text.compact(change.user.as_bytes());
            _ = write!(text, "\t{value}\t{}\t{user}", universal_time(change));
            if self.reverts.contains(&revision_of(change)) {
                _ = write!(text, "\t{REVERT_MARK}");
            }
            text.data_line(b"");
        }
    }

    fn terminal(&self, text: &mut Text) {
        let changes = &self.log.changes;
        let width = terminal::size().map_or(80, |(width, _)| usize::from(width));
        let key = |change: &KeyChange| change.kv.clone().unwrap_or_default().key;
        let column = |width_of: &dyn Fn(&KeyChange) -> usize| {
            changes.iter().map(width_of).max().filter(|&width| width > 0).map_or(0, |it| it + 2)
        };
        let revision_width = changes.first().map_or(0, |it| revision_of(it).to_string().len());
        let digits = fraction_digits(changes);
        let time_width = column(&|it| local_time(it, digits).len());
        let user_width = column(&|it| text.compact(it.user.as_bytes()).chars().count());
        let key_width = if self.is_folder { column(&|it| text.width(&key(it))) } else { 0 };
        for change in changes {
            let (revision, time, kind) =
                (revision_of(change), local_time(change, digits), kind(change));
            let user = text.compact(change.user.as_bytes());
            _ = write!(
                text,
                "{revision:>revision_width$}  {time:time_width$}{user:user_width$}{kind:<9}"
            );
            if self.is_folder {
                let key = key(change);
                text.key(&key);
                _ = write!(text, "{:1$}", "", key_width - text.width(&key));
            }
            let used = revision_width + time_width + user_width + 11 + key_width;
            let mark = if self.reverts.contains(&revision) {
                format!("  ({REVERT_MARK})")
            } else {
                String::new()
            };
            let left = width.saturating_sub(used + mark.len()).max(20);
            let value = text.compact(&change.kv.clone().unwrap_or_default().value);
            if value.chars().count() > left {
                _ = text.write_str(&value.chars().take(left - 1).collect::<String>());
                _ = text.write_str("…");
            } else {
                _ = text.write_str(&value);
            }
            _ = text.write_str(&mark);
            text.data_line(b"");
        }
        if !self.is_complete {
            return;
        }
        let is_cut = changes.last().is_none_or(|oldest| kind(oldest) != "new");
        if self.log.is_tracked && is_cut {
            text.line("older changes were not kept");
        } else if !self.log.is_tracked && (is_cut || (self.is_folder && self.log.is_compacted)) {
            text.line("older changes have been compacted");
            text.line(TRACK_HINT);
        }
    }

    fn json(&self) -> Option<String> {
        let changes = self.log.changes.iter().map(|change| {
            let kind = if change.deleted { EventType::Delete } else { EventType::Put };
            ChangeJson {
                event: Event { r#type: kind.into(), kv: change.kv.clone(), prev_kv: None },
                time: time_of(change).filter(|_| self.log.has_details).map(|it| format!("{it:.6}")),
                user: &change.user,
                automatic_revert: self.reverts.contains(&revision_of(change)),
            }
        });
        to_json(&changes.collect::<Vec<_>>())
    }
}
