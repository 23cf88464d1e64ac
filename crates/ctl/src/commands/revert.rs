//! `callboard revert`: restores a key or folder to its values at an earlier revision.

use std::ffi::OsString;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{diff::DiffSummary, shown},
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    settings::Format,
};

use super::diff::{before_last_change, find_target};
use crate::keys::{
    changes::{PendingWrite, PlannedChange},
    folders::number_of_keys,
    history::{self, RevisionDiff},
    lifetime::Lifetimes,
    revision_times::RevisionOrTime,
    writer::OnConflict,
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
        let revision = point.revision_with_versions(context).await?;
        if point.is_future() {
            return Err(CommandError::input("nothing was changed: --to is in the future"));
        }
        (find_target(context, &name, &[0, revision]).await?, revision)
    } else {
        before_last_change(context, &name).await?
    };
    let name = shown(&target.name);
    let mut comparison = RevisionDiff::new(context, &target, 0, revision);
    let mut differences = Vec::new();
    loop {
        match comparison.next().await {
            Ok(found) if found.is_empty() => break,
            Ok(mut found) => differences.append(&mut found),
            Err(error) => return Err(history::explain(context, error).await),
        }
    }
    let present = comparison.first_revision();
    let range_at = |revision| RangeRequest { revision, ..target.range() };
    let deleted = differences.iter().filter(|change| target.is_folder && change.after.is_none());
    let deleted: Vec<_> = deleted.map(|change| change.key.clone()).collect();
    let lifetimes_now = Lifetimes::read_for_deletion(context, range_at(present), &deleted).await?;
    let lifetimes_then = if comparison.has_used_versions() {
        Lifetimes::default()
    } else {
        Lifetimes::read(context, range_at(revision)).await?
    };
    let (mut changes, mut summary, mut lost_leases) = (Vec::new(), DiffSummary::default(), 0);
    let (mut kept, mut not_recreated) = (0, 0);
    for change in differences {
        let lease = |key: &Option<KeyValue>| key.as_ref().map_or(0, |key| key.lease);
        // A key keeps its current lifetime. Its lease at that revision has probably expired.
        let now = lifetimes_now.of(&change.key, lease(&change.before));
        let then = lifetimes_then.of(&change.key, lease(&change.after));
        let is_lifetime_lost = change.after.is_some() && then.expires() && then != now;
        if target.is_folder && change.before.is_none() && is_lifetime_lost {
            not_recreated += 1;
            continue;
        }
        if target.is_folder && now.expires() && (change.after.is_none() || is_lifetime_lost) {
            kept += 1;
            continue;
        }
        if changes.len() < SHOWN_MAX || args.dry_run {
            let mut text = context.output.text();
            change.difference().print(&context.output, &mut text);
            context.output.write(&text.into_bytes())?;
        }
        summary.add(&change.difference());
        lost_leases += u64::from(is_lifetime_lost && !now.expires());
        changes.push(PlannedChange {
            after: change.after.map(|after| after.value),
            key: change.key,
            before: change.before,
        });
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
        let left_out = kept + not_recreated + comparison.unknown_keys();
        let subject = if left_out > 0 { "the rest of " } else { "" };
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
    let pending = PendingWrite::prepare(context, &changes, OnConflict::KeepAtomic).await?;
    let question = format!("Revert to revision {revision} ({summary})?");
    if !args.yes && !context.confirm(&question)? {
        return Err(CommandError::failure("nothing was changed"));
    }
    pending.write().await?.check()?;
    print(context, &format!("reverted {name} to revision {revision} ({summary})"))?;
    if context.output.is_human_readable {
        print(context, &format!("to undo this: callboard revert {name} --to {present}"))?;
    }
    Ok(())
}

fn print(context: &Context, line: &str) -> Result<(), CommandError> {
    context.output.write(format!("{line}\n").as_bytes())
}
