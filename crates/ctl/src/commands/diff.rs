//! `callboard diff`: shows how a key or a folder differs between two revisions.

use std::{ffi::OsString, fmt::Write as _};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{diff::DiffSummary, to_json},
    rpc::{api::callboardpb::KeyDifference, server_error::ServerErrorKind},
    settings::Format,
};
use serde::Serialize;

use crate::keys::{
    comparison::RevisionDiff,
    history_points::{self, HistoryPoint},
    last_change,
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
    #[arg(long, value_name = "REVISION|TIME", value_parser = HistoryPoint::parse)]
    rev: Option<HistoryPoint>,
    /// The revision or time to compare to [default: now, or the last change without --rev]
    #[arg(long, value_name = "REVISION|TIME", value_parser = HistoryPoint::parse)]
    to: Option<HistoryPoint>,
    /// In a folder, leave out the keys that are not known that far back, and compare the others
    #[arg(long)]
    skip_unknown: bool,
}

/// A comparison as JSON.
#[derive(Serialize)]
pub(super) struct ComparisonJson {
    pub from_revision: i64,
    pub to_revision: i64,
    pub differences: Vec<KeyDifference>,
}

pub async fn run(context: &Context, args: DiffArgs) -> Result<(), CommandError> {
    let is_json = is_json(context)?;
    let name = to_bytes(&args.name);
    let (target, [to, from]) = if args.rev.is_some() {
        history_points::locate(context, &name, [args.to, args.rev]).await?
    } else {
        let (target, last) = last_change::find(context, &name).await?;
        let to = match args.to {
            Some(to) => to.revision(context, &target).await?,
            // Later writes to keys with a lease are not listed for a tracked folder.
            None if target.is_folder => last,
            None => 0,
        };
        (target, [to, last - 1])
    };
    let mut comparison =
        RevisionDiff::new(context, &target, from, to).skipping_unknown(args.skip_unknown);
    let with_hint = |error: CommandError| match error.server_error {
        Some(ServerErrorKind::PartlyKnown) if target.is_folder && !args.skip_unknown => {
            error.with_hint("--skip-unknown compares the other keys")
        }
        _ => error,
    };
    if is_json {
        let differences = comparison.collect().await.map_err(with_hint)?;
        let differences = differences.into_iter().map(Into::into).collect();
        let [from_revision, to_revision] = comparison.revisions();
        return print_json(context, &ComparisonJson { from_revision, to_revision, differences });
    }
    let mut summary = DiffSummary::default();
    loop {
        let changes = comparison.next().await.map_err(with_hint)?;
        if changes.is_empty() {
            break;
        }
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

/// Returns whether the output is JSON. Fails unless it is that or the simple format.
pub(super) fn is_json(context: &Context) -> Result<bool, CommandError> {
    match context.output.format {
        Format::Simple => Ok(false),
        Format::Json => Ok(true),
        _ => Err(context.output.unsupported()),
    }
}

pub(super) fn print_json(context: &Context, result: &impl Serialize) -> Result<(), CommandError> {
    let json = to_json(result).ok_or_else(|| context.output.unsupported())?;
    context.output.write(format!("{json}\n").as_bytes())
}
