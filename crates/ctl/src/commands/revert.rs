//! `callboard revert`: restores a key or folder to its values at an earlier revision.

use std::ffi::OsString;

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, output::shown,
    rpc::api::base64_list,
};
use serde::Serialize;

use super::diff::{ComparisonJson, is_json, print_json};
use crate::keys::{
    changes::{self, PendingWrite, PlannedChange},
    folders::number_of_keys,
    history_points::{self, HistoryPoint},
    last_change,
    on_trial::with_keys_on_trial,
    reversal::{Reversal, Scope},
    undone::UndoneTrials,
    writer::{OnConflict, SplitArgs},
};

/// The maximum number of differences shown before the prompt.
const SHOWN_MAX: usize = 50;

/// Undo changes to a key or folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard revert /app/db/host          undo the last change, even a deletion
  callboard revert /app/ --to 1234       restore all values as of a revision
  callboard revert /app/ --to 10m        as of 10 minutes ago

`callboard history` lists the revisions. Keys that did not exist at that point are deleted.
In a folder, locks and elections are left alone.")]
pub struct RevertArgs {
    /// The key or folder
    name: OsString,
    /// The revision or time to revert to [default: before the last change]
    #[arg(long, value_name = "REVISION|TIME", value_parser = HistoryPoint::parse)]
    to: Option<HistoryPoint>,
    /// In a folder, leave out the keys that are not known that far back, and revert the others
    #[arg(long)]
    skip_unknown: bool,
    /// Revert although leases and TTLs cannot be restored. In a folder, keys that expire are then
    /// neither deleted nor recreated
    #[arg(long)]
    ignore_expiry: bool,
    /// Revert although that brings back a change whose deployment has failed
    #[arg(long)]
    restore_failed: bool,
    #[command(flatten)]
    split: SplitArgs,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// The result as JSON.
#[derive(Serialize)]
struct RevertJson {
    #[serde(flatten)]
    comparison: ComparisonJson,
    /// The revision of the last write, if there was any.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    #[serde(serialize_with = "base64_list", skip_serializing_if = "Vec::is_empty")]
    unknown_keys: Vec<Bytes>,
}

pub async fn run(context: &Context, args: RevertArgs) -> Result<(), CommandError> {
    let is_json = is_json(context)?;
    let name = to_bytes(&args.name);
    let (target, scope) = if let Some(point) = args.to {
        let (target, [_, revision]) =
            history_points::locate(context, &name, [None, args.to]).await?;
        if point.is_future() {
            return Err(CommandError::input("nothing was changed: --to is in the future"));
        }
        (target, Scope::After(revision))
    } else {
        let (target, revision) = last_change::find(context, &name).await?;
        if target.is_folder {
            last_change::check_is_whole(context, &target, revision).await?;
        }
        (target, Scope::Only(revision))
    };
    let reversal = Reversal::plan(context, &target, scope, args.skip_unknown).await?;
    let (name, revision) = (shown(&target.name), scope.restored_revision());
    let (present, summary) = (reversal.present, changes::summary(&reversal.changes));
    let changes = &reversal.changes;
    let say = |line: String| {
        if is_json { Ok(()) } else { context.output.write(format!("{line}\n").as_bytes()) }
    };
    let shown_max = if args.dry_run { changes.len() } else { SHOWN_MAX };
    if !is_json {
        show(context, changes, shown_max)?;
    }
    if changes.is_empty() {
        reversal.check_empty(scope)?;
    }
    if !reversal.expiry_conflicts.is_empty() && !args.ignore_expiry {
        return Err(CommandError::failure(reversal.expiry_conflicts.join("\n"))
            .with_hint("nothing was changed; --ignore-expiry accepts that"));
    }
    reversal.expiry_conflicts.iter().for_each(|conflict| context.note(conflict));
    let undone = UndoneTrials::list(context, &target, revision).await?;
    if let Some((failed, undone)) = undone.brought_back(revision, &reversal.differences) {
        let message = format!(
            "this brings back revision {failed}, whose deployment has failed and was undone in \
             revision {undone}"
        );
        if !args.restore_failed {
            return Err(CommandError::failure(message)
                .with_hint("nothing was changed; choose another --to, or pass --restore-failed"));
        }
        context.note(message);
    }
    let writes = if args.to.is_some() && !args.dry_run && !reversal.is_incomplete {
        let (range, left_out) = (target.range(), &reversal.unknown_keys);
        Box::pin(with_keys_on_trial(context, &range, present, changes, left_out)).await?
    } else {
        changes.clone()
    };
    let mut written = None;
    if writes.is_empty() {
        let subject = if reversal.is_partial { "the rest of " } else { "" };
        say(format!("no changes: {subject}{name} already matches revision {revision}"))?;
    } else if args.dry_run {
        changes::preview_split(context, &writes, args.split).await?;
        say(format!("dry run: would revert to revision {revision} ({summary})"))?;
    } else {
        // With --to, the result does not depend on the current values, unless a user has reviewed them.
        let insists = args.to.is_some() && (args.yes || !context.is_interactive());
        let on_conflict = if insists { OnConflict::Insist } else { OnConflict::KeepAtomic };
        let pending = PendingWrite::prepare(context, &writes, args.split, on_conflict).await?;
        let in_parts = if pending.is_split() { " --in-parts" } else { "" };
        let question = format!("Revert to revision {revision} ({summary})?");
        if !args.yes && !context.confirm(&question)? {
            return Err(CommandError::failure("nothing was changed"));
        }
        let report = pending.write().await?;
        report.check()?;
        written = report.revisions.map(|revisions| *revisions.end());
        say(format!("reverted {name} to revision {revision} ({summary})"))?;
        if context.output.is_human_readable {
            say(format!("to undo this: callboard revert {name} --to {present}{in_parts}"))?;
        }
    }
    if !is_json {
        return Ok(());
    }
    let Reversal { differences, unknown_keys, .. } = reversal;
    let differences = differences.into_iter().map(Into::into).collect();
    let comparison = ComparisonJson { from_revision: present, to_revision: revision, differences };
    print_json(context, &RevertJson { comparison, revision: written, unknown_keys })
}

/// Prints the differences of the first `limit` changes.
fn show(context: &Context, changes: &[PlannedChange], limit: usize) -> Result<(), CommandError> {
    for change in changes.iter().take(limit) {
        let mut text = context.output.text();
        change.difference().print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    match changes.len().saturating_sub(limit) {
        0 => Ok(()),
        hidden => {
            let line = format!("… and {} not shown\n", number_of_keys(hidden as u64));
            context.output.write(line.as_bytes())
        }
    }
}
