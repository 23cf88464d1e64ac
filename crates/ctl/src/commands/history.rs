//! `callboard history`: lists recent changes to a key or folder.

use std::{collections::HashMap, ffi::OsString, fmt::Write as _};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Report, Text, diff::KeyDiff, to_json},
    rpc::api::mvccpb::Event,
};
use jiff::{Timestamp, tz::TimeZone};
use ratatui::crossterm::terminal;

use super::diff::find_target;
use crate::keys::{
    history::{self, is_deletion, revision_of},
    revision_times,
    transactions::read_keys,
};

/// The width of a timestamp plus two spaces.
const TIME_WIDTH: usize = 21;

/// List recent changes to a key or folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard history /app/db/host
  callboard history /app/ -p     also show the lines that changed
  callboard revert /app/db/host --to 1234

The history is available back to the last compaction.")]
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
    let (target, mut events) = history::find_with_changes(context, &name, limit).await?;
    let is_complete = limit == 0 || events.len() < limit;
    if !is_complete {
        events.pop();
    }
    if events.is_empty() {
        // Either the key never existed or its history has been compacted.
        find_target(context, &target.name, &[0]).await?;
    }
    if args.patch {
        print_patches(context, &events).await?;
    } else {
        print_list(context, events, target.is_folder, is_complete).await?;
    }
    if !is_complete {
        context.note("older changes are not shown; --limit 0 lists all");
    }
    Ok(())
}

async fn print_list(
    context: &Context,
    events: Vec<Event>,
    is_folder: bool,
    is_complete: bool,
) -> Result<(), CommandError> {
    let revisions: Vec<i64> = events.iter().map(revision_of).collect();
    let times = if context.output.is_human_readable {
        revision_times::times(context, &revisions).await
    } else {
        HashMap::new()
    };
    context.print(&ChangeList { is_folder, is_complete, events, times })
}

async fn print_patches(context: &Context, events: &[Event]) -> Result<(), CommandError> {
    for event in events {
        let mut text = context.output.text();
        let revision = revision_of(event);
        let bold = if context.output.has_colors { ("\x1b[33m", "\x1b[0m") } else { ("", "") };
        _ = writeln!(text, "{}revision {revision}{}", bold.0, bold.1);
        let key_value = event.kv.clone().unwrap_or_default();
        let before = match read_keys(context, [key_value.key.clone()], revision - 1).await {
            Ok(mut before) => before.pop().flatten(),
            Err(error) if history::is_compacted(&error) => None,
            Err(error) => return Err(error),
        };
        let before = before.as_ref().map(|before| &before.value[..]);
        let after = (!is_deletion(event)).then_some(&key_value.value[..]);
        KeyDiff { key: &key_value.key, before, after }.print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    Ok(())
}

struct ChangeList {
    is_folder: bool,
    is_complete: bool,
    events: Vec<Event>,
    /// Change timestamps for human-readable output. Empty if the server does not report them.
    times: HashMap<i64, Timestamp>,
}

fn kind(event: &Event) -> &'static str {
    match &event.kv {
        _ if is_deletion(event) => "deleted",
        Some(key_value) if key_value.version == 1 => "new",
        _ => "changed",
    }
}

impl Report for ChangeList {
    fn simple(&self, text: &mut Text) {
        for event in &self.events {
            let key_value = event.kv.clone().unwrap_or_default();
            _ = write!(text, "{}\t{}\t", revision_of(event), kind(event));
            text.data(&key_value.key);
            if !is_deletion(event) {
                let value = text.compact(&key_value.value);
                _ = write!(text, "\t{value}");
            }
            text.data_line(b"");
        }
    }

    fn terminal(&self, text: &mut Text) {
        let width = terminal::size().map_or(80, |(width, _)| usize::from(width));
        let revision_width =
            self.events.first().map_or(0, |event| revision_of(event).to_string().len());
        let key = |event: &Event| event.kv.clone().unwrap_or_default().key;
        let key_width = if self.is_folder {
            self.events.iter().map(|event| text.width(&key(event)) + 2).max().unwrap_or(0)
        } else {
            0
        };
        for event in &self.events {
            let (revision, kind) = (revision_of(event), kind(event));
            _ = write!(text, "{revision:>revision_width$}  ");
            if !self.times.is_empty() {
                let time = self.times.get(&revision).map(|time| {
                    time.to_zoned_datetime(TimeZone::system())
                        .strftime("%Y-%m-%d %H:%M:%S")
                        .to_string()
                });
                _ = write!(text, "{:<1$}", time.unwrap_or_default(), TIME_WIDTH);
            }
            _ = write!(text, "{kind:<9}");
            if self.is_folder {
                let key = key(event);
                text.key(&key);
                _ = write!(text, "{:1$}", "", key_width - text.width(&key));
            }
            let time_width = if self.times.is_empty() { 0 } else { TIME_WIDTH };
            let left = width.saturating_sub(revision_width + time_width + 11 + key_width).max(20);
            let value = text.compact(&event.kv.clone().unwrap_or_default().value);
            if value.chars().count() > left {
                _ = text.write_str(&value.chars().take(left - 1).collect::<String>());
                _ = text.write_str("…");
            } else {
                _ = text.write_str(&value);
            }
            text.data_line(b"");
        }
        let is_cut = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.version > 1);
        if self.is_complete && !self.is_folder && self.events.last().is_some_and(is_cut) {
            _ = writeln!(text, "older changes have been compacted");
        }
    }

    fn json(&self) -> Option<String> {
        to_json(&self.events)
    }
}
