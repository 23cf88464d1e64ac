//! `callboard diff`: shows how a key or a folder differs between two revisions.

use std::{ffi::OsString, fmt::Write as _};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{diff::DiffSummary, shown},
    settings::Format,
};

use crate::keys::{
    folders::missing,
    history::{self, HistoryTarget, RevisionDiff},
    kept::{TRACK_HINT, revision_of},
    revision_times::RevisionOrTime,
};

/// Show how a key or a folder has changed
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard diff /app/db/host          the last change
  callboard diff /app/ --rev 1234      all changes since a revision
  callboard diff /app/ --rev 1234 --to 1300
  callboard diff /app/ --rev 2h        all changes in the last two hours

`callboard history` lists the revisions.")]
pub struct DiffArgs {
    /// The key or folder
    name: OsString,
    /// The revision or time to compare from [default: before the last change]
    #[arg(long, value_name = "REVISION|TIME", value_parser = RevisionOrTime::parse)]
    rev: Option<RevisionOrTime>,
    /// The revision or time to compare to [default: now]
    #[arg(long, value_name = "REVISION|TIME", value_parser = RevisionOrTime::parse)]
    to: Option<RevisionOrTime>,
}

pub async fn run(context: &Context, args: DiffArgs) -> Result<(), CommandError> {
    if context.output.format != Format::Simple {
        return Err(context.output.unsupported());
    }
    let name = to_bytes(&args.name);
    let to = match args.to {
        Some(to) => to.revision_with_versions(context).await?,
        None => 0,
    };
    let (target, from) = if let Some(from) = args.rev {
        let from = from.revision_with_versions(context).await?;
        (find_target(context, &name, &[to, from]).await?, from)
    } else {
        before_last_change(context, &name).await?
    };
    let mut comparison = RevisionDiff::new(context, &target, from, to);
    let mut summary = DiffSummary::default();
    loop {
        let changes = match comparison.next().await {
            Ok(changes) if changes.is_empty() => break,
            Ok(changes) => changes,
            Err(error) => return Err(history::explain(context, error).await),
        };
        let mut text = context.output.text();
        for change in changes {
            summary.add(&change.difference());
            change.difference().print(&context.output, &mut text);
        }
        context.output.write(&text.into_bytes())?;
    }
    if context.output.is_human_readable && (target.is_folder || summary.total() == 0) {
        let mut text = context.output.text();
        _ = writeln!(text, "{summary} since revision {from}");
        context.output.write(&text.into_bytes())?;
    }
    Ok(())
}

/// Looks up a key or folder in the first of the given revisions that contains it.
pub(super) async fn find_target(
    context: &Context,
    name: &Bytes,
    revisions: &[i64],
) -> Result<HistoryTarget, CommandError> {
    match HistoryTarget::find(context, name, revisions).await? {
        Some(target) => Ok(target),
        None => Err(missing(context, name).await),
    }
}

/// Finds a current or deleted key or folder, and the revision before its last change.
pub(super) async fn before_last_change(
    context: &Context,
    name: &Bytes,
) -> Result<(HistoryTarget, i64), CommandError> {
    let (target, log) = history::find_with_changes(context, name, 1).await?;
    if let Some(last) = log.changes.first() {
        return Ok((target, revision_of(last) - 1));
    }
    find_target(context, name, &[0]).await?;
    let message = format!("the history contains no changes to {}", shown(&target.name));
    let error = CommandError::failure(message).with_hint("its last change has been compacted");
    Err(if log.is_tracked { error } else { error.with_hint(TRACK_HINT) })
}
