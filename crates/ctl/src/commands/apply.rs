//! `callboard apply`: syncs the store to match a file.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io::{self, IsTerminal as _},
    path::Path,
};

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, output::shown,
    rpc::api::etcdserverpb::RangeRequest,
};

use super::deployment::{Deployment, DeploymentArgs};
use crate::{
    cluster::delivery::{DeliveryWait, key_parameter, prefix_parameter},
    documents::source::{self, SourceOptions},
    keys::{
        changes::{self, PendingWrite, PlannedChange},
        folders::folder_prefix,
        kept,
        transactions::WriteLease,
        undo::{self, ReplacedKey},
        writer::OnConflict,
    },
};

/// Sync a prefix to match a file
///
/// Shows the differences, prompts for confirmation if standard input is a terminal, and writes them.
/// A key that has changed since it was shown is not overwritten.
/// With --dry-run, the exit status is 2 if there are differences.
/// Reads the same formats as `callboard import`. FILE and FOLDER may be given in either order.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard apply app.yaml /app/
  callboard apply app.yaml /app/ --prune --dry-run
  callboard apply app.yaml /app/ --yes --applied-by 3 --revert-on-failure
  callboard apply all.yaml --yes    # with full keys in the file, like /app/version: 2")]
pub struct ApplyArgs {
    /// A file, a directory with one file per key, or - for standard input
    file: OsString,
    /// The destination folder. If omitted, names in the file are treated as full keys
    folder: Option<OsString>,
    /// Show the differences without applying them
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Delete keys missing from the file, in FOLDER or else in the file's top-level folders. Keys
    /// that expire are kept
    #[arg(long)]
    prune: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    deployment: DeploymentArgs,
    #[command(flatten)]
    options: SourceOptions,
}

/// A file, and how the store differs from it.
struct Plan {
    /// The argument `FOLDER`.
    folder: Option<Bytes>,
    /// The keys of the file, in order.
    keys: Vec<Bytes>,
    /// The keys and values of the file that the store has already.
    unchanged: Vec<(Bytes, Bytes)>,
    /// The folders in which other keys are deleted.
    pruned: Vec<Bytes>,
    /// The changes that make the store match the file.
    changes: Vec<PlannedChange>,
}

pub async fn run(context: &Context, args: ApplyArgs) -> Result<(), CommandError> {
    apply(context, &args).await.map_err(|mut error| {
        // Exit status 2 is reserved for reporting differences.
        if error.exit_code() == 2 && !error.message.is_empty() {
            error.program_status = Some(1);
        }
        error
    })
}

async fn apply(context: &Context, args: &ApplyArgs) -> Result<(), CommandError> {
    let plan = find_changes(context, args).await?;
    let DeploymentArgs { wait_for_watchers, applied_by, revert_on_failure, options } =
        args.deployment;
    let changes = &plan.changes;
    if changes.is_empty() {
        context.note("no differences");
        return if wait_for_watchers || applied_by.is_some() {
            Box::pin(wait_unchanged(context, args, &plan)).await
        } else {
            Ok(())
        };
    }
    for change in changes {
        let mut text = context.output.text();
        change.difference().print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    let summary = changes::summary(changes);
    if args.dry_run {
        context.note(format_args!("dry run: would write these changes ({summary})"));
        let mut differences = CommandError::failure("");
        differences.program_status = Some(2);
        return Err(differences);
    }
    let pending = PendingWrite::prepare(context, changes, OnConflict::KeepAtomic).await?;
    let replaced: Vec<_> = changes.iter().map(replaced_key).collect();
    if revert_on_failure && (pending.is_split() || !undo::fits(context, &replaced).await?) {
        let message = "--revert-on-failure requires that the change and its reversal each fit in \
                       one transaction";
        return Err(CommandError::failure(message).with_hint("nothing was written"));
    }
    note_if_untracked(context, &plan).await;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    if is_interactive && !args.yes && !context.ask(&format!("{summary}. Apply these changes?"))? {
        return Err(CommandError::failure("aborted; nothing was written"));
    }
    let keys = covering_parameter(changes.iter().map(|change| &change.key));
    let wait = if wait_for_watchers {
        Some(DeliveryWait::before_write(context, options, &keys).await?)
    } else {
        None
    };
    let deployment = prepare_deployment(context, args, &plan).await?;
    let report = pending.write().await?;
    report.check()?;
    context.note(format_args!("written: {summary}"));
    let Some(revisions) = report.revisions else { return Ok(()) };
    if let Some(deployment) = deployment {
        return Box::pin(deployment.after_write(&replaced, &plan.unchanged, revisions)).await;
    }
    let Some(wait) = wait else { return Ok(()) };
    let parameters = format!("{keys}&changed_after={}", revisions.start() - 1);
    wait.after_write(context, &parameters, *revisions.end()).await
}

/// Returns the longest folder that contains all keys from `first` to `last`.
fn common_folder(first: &Bytes, last: &Bytes) -> Bytes {
    let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    first.slice(..first[..common].iter().rposition(|&it| it == b'/').map_or(0, |at| at + 1))
}

/// Suggests `track` on a terminal, if the server offers it.
async fn note_if_untracked(context: &Context, Plan { folder, changes, .. }: &Plan) {
    let of_changes = || common_folder(&changes[0].key, &changes[changes.len() - 1].key);
    let folder = folder.clone().unwrap_or_else(of_changes);
    if io::stderr().is_terminal() && kept::is_tracked(context, &folder).await == Some(false) {
        let folder = if folder.is_empty() { "''".to_owned() } else { shown(&folder) };
        context.note(format_args!(
            "{folder} is not tracked; `callboard track {folder}` keeps changes revertible after compaction"
        ));
    }
}

/// Prepares to wait for the named watchers of the whole folder, so that their number does not depend
/// on the changes.
async fn prepare_deployment<'a>(
    context: &'a Context,
    args: &ApplyArgs,
    Plan { folder, keys, .. }: &Plan,
) -> Result<Option<Deployment<'a>>, CommandError> {
    let of_keys = || Some(common_folder(keys.first()?, keys.last()?)).filter(|it| it.len() > 1);
    match folder.clone().or_else(of_keys) {
        Some(folder) => {
            Deployment::before_write(context, args.deployment, prefix_parameter(&folder)).await
        }
        // The watchers of unrelated keys would count.
        None if args.deployment.applied_by.is_some() => {
            Err(CommandError::arguments("--applied-by requires keys that are in one folder"))
        }
        None => Ok(None),
    }
}

/// Waits for the watchers of keys that already match the file. The command may be repeating one
/// whose wait has failed.
async fn wait_unchanged(
    context: &Context,
    args: &ApplyArgs,
    plan: &Plan,
) -> Result<(), CommandError> {
    let wait = DeliveryWait::new(args.deployment.options);
    let key = plan.keys.first().cloned();
    let key = key.ok_or_else(|| CommandError::failure("the file has no keys to wait for"))?;
    let read = context.call(RangeRequest { key, count_only: true, ..RangeRequest::default() });
    let revision = read.await?.header.map_or(0, |header| header.revision);
    let Some(deployment) = prepare_deployment(context, args, plan).await? else {
        let parameter = covering_parameter(plan.keys.iter().chain(&plan.pruned));
        return wait.after_write(context, &parameter, revision).await;
    };
    deployment.after_write(&[], &plan.unchanged, revision + 1..=revision).await
}

fn replaced_key(PlannedChange { key, before, after }: &PlannedChange) -> ReplacedKey {
    ReplacedKey {
        key: key.clone(),
        before: before.as_ref().map(|before| before.value.clone()),
        lease: WriteLease::of(before.as_ref()),
        is_kept: after.is_some(),
    }
}

/// Returns the parameter of `/watchers` for the only key, or for the keys' common prefix.
fn covering_parameter<'a>(keys: impl Iterator<Item = &'a Bytes> + Clone) -> String {
    let [first, last] =
        [keys.clone().min(), keys.max()].map(|key| key.cloned().unwrap_or_default());
    if first == last {
        return key_parameter(&first);
    }
    prefix_parameter(&first[..first.iter().zip(&last).take_while(|(a, b)| a == b).count()])
}

/// Compares the file with the store.
async fn find_changes(context: &Context, args: &ApplyArgs) -> Result<Plan, CommandError> {
    let (path, folder) = match &args.folder {
        Some(folder) => {
            let (path, folder) = source::order_arguments(&args.file, folder);
            (path, Some(folder_prefix(&to_bytes(folder))))
        }
        None => (Path::new(&args.file), None),
    };
    let document = source::load(context, path, &args.options, &folder.clone().unwrap_or_default())?;
    let name = path.display();
    if folder.is_none() && !document.is_dump {
        let mut names = document.entries.iter().map(|(key, _)| key).chain(&document.folders);
        if let Some(relative) = names.find(|name| !name.starts_with(b"/")) {
            let message = format!("{name}: {} is not a full key", shown(relative));
            let hint = format!("specify its folder: callboard apply {name} /app/");
            return Err(CommandError::input(message).with_hint(hint));
        }
    }
    if args.prune && document.entries.is_empty() {
        let error =
            CommandError::input(format!("{name} has no keys, so --prune would delete everything"));
        return Err(error.with_hint("to delete a folder, use `callboard del --prefix`"));
    }
    let mut folders = match &folder {
        Some(folder) => vec![folder.clone()],
        None => document.folders.clone(),
    };
    if args.prune && folders.is_empty() {
        let error = CommandError::arguments("--prune requires a folder");
        return Err(error.with_hint(format!("for example: callboard apply {name} /app/ --prune")));
    }
    let folder = folder.unwrap_or_default();
    let skipped: Vec<_> =
        document.skipped.iter().map(|name| [&folder[..], name].concat()).collect();
    let entries = document.in_folder(&folder)?;
    let keys: Vec<Bytes> = entries.iter().map(|(key, _)| key.clone()).collect();
    let mut unchanged = entries.clone();
    let mut changes = changes::to_write(context, entries).await?;
    let changed: BTreeSet<_> = changes.iter().map(|change| &change.key).collect();
    unchanged.retain(|(key, _)| !changed.contains(key));
    if args.prune {
        folders.sort();
        // Drop folders nested inside others.
        folders.dedup_by(|folder, parent| folder.starts_with(parent));
        for folder in &folders {
            changes.append(&mut changes::to_delete(context, folder, &keys).await?);
        }
        // What was not read may still define these keys.
        let is_skipped = |key: &[u8]| {
            let mut rests = skipped.iter().filter_map(|name| key.strip_prefix(&name[..]));
            rests.any(|rest| rest.is_empty() || rest.starts_with(b"/"))
        };
        changes.retain(|change| change.after.is_some() || !is_skipped(&change.key));
        changes.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let pruned = if args.prune { folders } else { Vec::new() };
    Ok(Plan { folder: args.folder.is_some().then_some(folder), keys, unchanged, pruned, changes })
}
