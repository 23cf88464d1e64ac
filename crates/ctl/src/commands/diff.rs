//! `callboard diff`: shows how a key or a folder differs between two revisions.

use std::{ffi::OsString, fmt::Write as _};

use bytes::Bytes;

use crate::{
    arguments::to_bytes,
    context::Context,
    difference::Summary,
    error::CommandError,
    folders::{missing, shown},
    history::{self, Comparison, Subject, revision_of},
    revision_times::Moment,
    settings::Format,
};

/// Show how a key or a folder has changed
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard diff /app/db/host          the last change
  callboard diff /app/ --rev 1234      all changes since a revision
  callboard diff /app/ --rev 1234 --to 1300
  callboard diff /app/ --rev 2h        all changes of the last two hours

`callboard history` lists the revisions.")]
pub struct DiffArgs {
    /// The key or folder
    name: OsString,
    /// The revision or time to begin with [default: before the last change]
    #[arg(long, value_name = "REVISION|TIME", value_parser = Moment::parse)]
    rev: Option<Moment>,
    /// The revision or time to compare with [default: the present]
    #[arg(long, value_name = "REVISION|TIME", value_parser = Moment::parse)]
    to: Option<Moment>,
}

/// Runs the command.
pub async fn run(context: &Context, args: DiffArgs) -> Result<(), CommandError> {
    if context.output.format != Format::Simple {
        return Err(context.output.unsupported());
    }
    let name = to_bytes(&args.name);
    let to = match args.to {
        Some(to) => to.revision(context).await?,
        None => 0,
    };
    let (subject, from) = if let Some(from) = args.rev {
        let from = from.revision(context).await?;
        (find_subject(context, &name, &[to, from]).await?, from)
    } else {
        before_last_change(context, &name).await?
    };
    let mut comparison = Comparison::new(context, &subject, from, to);
    let mut summary = Summary::default();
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
    if context.output.is_for_person && (subject.is_folder || summary.total() == 0) {
        let mut text = context.output.text();
        _ = writeln!(text, "{summary} since revision {from}");
        context.output.write(&text.into_bytes())?;
    }
    Ok(())
}

/// Finds a key or folder in the first of some revisions that has it.
pub(super) async fn find_subject(
    context: &Context,
    name: &Bytes,
    revisions: &[i64],
) -> Result<Subject, CommandError> {
    match Subject::find(context, name, revisions).await? {
        Some(subject) => Ok(subject),
        None => Err(missing(context, name).await),
    }
}

/// Finds a key or folder that exists or did exist, and the revision before its last change.
pub(super) async fn before_last_change(
    context: &Context,
    name: &Bytes,
) -> Result<(Subject, i64), CommandError> {
    let subject = Subject::find(context, name, &[0]).await?;
    let subject =
        subject.unwrap_or_else(|| Subject { name: name.clone(), is_folder: name.ends_with(b"/") });
    let events = history::last_changes(context, &subject, 1).await?;
    if let Some(last) = events.first() {
        return Ok((subject, revision_of(last) - 1));
    }
    find_subject(context, name, &[0]).await?;
    let message = format!("the history has no change of {}", shown(&subject.name));
    Err(CommandError::failure(message).with_hint("it was last changed before the compaction"))
}
