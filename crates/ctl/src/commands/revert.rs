//! `callboard revert`: restores a key or folder to its values at an earlier revision.

use std::ffi::OsString;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{diff::DiffSummary, shown},
    rpc::api::mvccpb::KeyValue,
    settings::Format,
};

use super::diff::{before_last_change, find_target};
use crate::keys::{
    changes::{self, PlannedChange},
    folders::number_of_keys,
    history::{self, RevisionDiff},
    revision_times::RevisionOrTime,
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
In a folder, keys with a lease or TTL are neither deleted nor recreated.")]
pub struct RevertArgs {
    /// The key or folder
    name: OsString,
    /// The revision or time to revert to [default: before the last change]
    #[arg(long, value_name = "REVISION|TIME", value_parser = RevisionOrTime::parse)]
    to: Option<RevisionOrTime>,
    /// Only show what would change
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(context: &Context, args: RevertArgs) -> Result<(), CommandError> {
    if context.output.format != Format::Simple {
        return Err(context.output.unsupported());
    }
    let name = to_bytes(&args.name);
    let (target, revision) = if let Some(point) = args.to {
        let revision = point.revision(context).await?;
        if point.is_future() {
            return Err(CommandError::input("nothing was changed: --to is in the future"));
        }
        (find_target(context, &name, &[0, revision]).await?, revision)
    } else {
        before_last_change(context, &name).await?
    };
    let name = shown(&target.name);
    let mut comparison = RevisionDiff::new(context, &target, 0, revision);
    let (mut changes, mut summary, mut lost_leases) = (Vec::new(), DiffSummary::default(), 0);
    let (mut kept, mut not_recreated) = (0, 0);
    loop {
        let found = match comparison.next().await {
            Ok(found) if found.is_empty() => break,
            Ok(found) => found,
            Err(error) => return Err(history::explain(context, error).await),
        };
        let mut text = context.output.text();
        for change in found {
            // Such keys belong to running programs. Without its lease, a lock would be held forever.
            match (&change.before, &change.after) {
                (Some(key), None) | (None, Some(key)) if target.is_folder && key.lease != 0 => {
                    *(if change.before.is_some() { &mut kept } else { &mut not_recreated }) += 1;
                    continue;
                }
                (Some(now), Some(then))
                    if target.is_folder
                        && now.lease != then.lease
                        && now.lease != 0
                        && then.lease != 0 =>
                {
                    kept += 1;
                    continue;
                }
                _ => {}
            }
            if changes.len() < SHOWN_MAX || args.dry_run {
                change.difference().print(&context.output, &mut text);
            }
            summary.add(&change.difference());
            // A key keeps its current lease. The one at that revision has probably expired.
            let has_lease = |key: &Option<KeyValue>| key.as_ref().is_some_and(|key| key.lease != 0);
            lost_leases += u64::from(has_lease(&change.after) && !has_lease(&change.before));
            changes.push(PlannedChange {
                after: change.after.map(|after| after.value),
                key: change.key,
                before: change.before,
            });
        }
        context.output.write(&text.into_bytes())?;
    }
    let at = format!("at revision {revision}");
    for (count, text) in [
        (
            comparison.leased_only_before,
            format!(
                "had no lease or TTL {at}, but will still expire; `callboard put` makes a key permanent"
            ),
        ),
        (lost_leases, format!("had a lease or TTL {at}, which reverting does not restore")),
        (not_recreated, format!("had a lease or TTL {at}, and will not be recreated")),
        (kept, "with a later lease or TTL will not be changed".to_owned()),
    ] {
        if count > 0 {
            context.note(format_args!("warning: {} {text}", number_of_keys(count)));
        }
    }
    if changes.is_empty() && args.to.is_none() && kept + not_recreated > 0 {
        let error =
            CommandError::failure("nothing was changed: the last change was to a key with a lease");
        return Err(error.with_hint("pass --to; `callboard history` lists the revisions"));
    }
    if changes.is_empty() {
        let subject = if kept + not_recreated > 0 { "the rest of " } else { "" };
        let line = format!("no changes: {subject}{name} already matches revision {revision}");
        return print(context, &line);
    }
    if args.dry_run {
        return print(
            context,
            &format!("dry run: would revert to revision {revision} ({summary})"),
        );
    }
    let hidden = changes.len().saturating_sub(SHOWN_MAX);
    if hidden > 0 {
        print(context, &format!("… and {} not shown", number_of_keys(hidden as u64)))?;
    }
    changes::warn_if_split(context, &changes, true);
    let question = format!("Revert to revision {revision} ({summary})?");
    if !args.yes && !context.confirm(&question)? {
        return Err(CommandError::failure("nothing was changed"));
    }
    changes::write(context, &changes, true).await?;
    let present = comparison.first_revision();
    print(context, &format!("reverted {name} to revision {revision} ({summary})"))?;
    if context.output.is_human_readable {
        print(context, &format!("to undo this: callboard revert {name} --to {present}"))?;
    }
    Ok(())
}

fn print(context: &Context, line: &str) -> Result<(), CommandError> {
    context.output.write(format!("{line}\n").as_bytes())
}
