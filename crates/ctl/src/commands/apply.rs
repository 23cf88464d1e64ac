//! `callboard apply`: syncs the store to match a file.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    io::{self, IsTerminal as _},
    ops::RangeInclusive,
    path::Path,
    time::Instant,
};

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, output::shown,
};

use super::deployment::DeploymentArgs;
use crate::{
    cluster::{
        activity::{key_parameter, prefix_parameter},
        delivery::DeliveryWait,
    },
    deployment::{Change, DeployedKeys, Scope, current_revision, deploy, procedure::PlanKind},
    documents::source::{self, SourceOptions},
    keys::{
        changes::{self, PendingWrite, PlannedChange},
        folders::folder_prefix,
        kept,
        on_trial::NamedKeys,
        transactions::{OPERATIONS_MAX, read_keys},
        writer::{OnConflict, SplitArgs},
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
  callboard apply app.yaml /app/ --yes --applied-by all --revert-on-failure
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
    split: SplitArgs,
    #[command(flatten)]
    deployment: DeploymentArgs,
    #[command(flatten)]
    options: SourceOptions,
}

/// The state that a file describes.
struct Wanted<'a> {
    context: &'a Context,
    args: &'a ApplyArgs,
    /// The argument `FOLDER`.
    folder: Option<Bytes>,
    /// The keys and values of the file, in order.
    entries: Vec<(Bytes, Bytes)>,
    /// The folders in which other keys are deleted.
    pruned: Vec<Bytes>,
    /// The parts of the file that were not read.
    skipped: Vec<Vec<u8>>,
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
    let wanted = load(context, args)?;
    let DeploymentArgs { wait_for_watchers, options, .. } = args.deployment;
    if let Some(policy) = args.deployment.policy() {
        let scope = Scope::Folder(wanted.watched_folder()?);
        return Box::pin(deploy(context, policy, scope, wanted, Instant::now())).await;
    }
    let changes =
        if args.dry_run { wanted.find_changes().await? } else { wanted.find_writes().await? };
    if changes.is_empty() {
        context.note("no differences");
        return if wait_for_watchers { Box::pin(wanted.wait_unchanged()).await } else { Ok(()) };
    }
    show(context, &changes)?;
    let summary = changes::summary(&changes);
    if args.dry_run {
        changes::preview_split(context, &changes, args.split).await?;
        context.note(format_args!("dry run: would write these changes ({summary})"));
        let mut differences = CommandError::failure("");
        differences.program_status = Some(2);
        return Err(differences);
    }
    let pending =
        PendingWrite::prepare(context, &changes, args.split, OnConflict::KeepAtomic).await?;
    wanted.confirm(&changes).await?;
    if summary.total() == 0 {
        pending.write().await?.check()?;
        context.note("no differences");
        return if wait_for_watchers { Box::pin(wanted.wait_unchanged()).await } else { Ok(()) };
    }
    let keys = covering_parameter(changes.iter().map(|change| &change.key));
    let wait = if wait_for_watchers {
        Some(DeliveryWait::before_write(context, options, &keys).await?)
    } else {
        None
    };
    let report = pending.write().await?;
    report.check()?;
    context.note(format_args!("written: {summary}"));
    let (Some(wait), Some(revisions)) = (wait, report.revisions) else { return Ok(()) };
    let parameters = format!("{keys}&changed_after={}", revisions.start() - 1);
    wait.after_write(context, &parameters, *revisions.end()).await
}

fn show(context: &Context, changes: &[PlannedChange]) -> Result<(), CommandError> {
    for change in changes {
        let mut text = context.output.text();
        change.difference().print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    Ok(())
}

/// Returns the longest folder that contains all keys from `first` to `last`.
fn common_folder(first: &Bytes, last: &Bytes) -> Bytes {
    let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    first.slice(..first[..common].iter().rposition(|&it| it == b'/').map_or(0, |at| at + 1))
}

/// Whether every change writes the value that its key already has.
fn is_rewrite(changes: &[PlannedChange]) -> bool {
    changes
        .iter()
        .all(|change| change.before.as_ref().map(|before| &before.value) == change.after.as_ref())
}

fn no_keys() -> CommandError {
    CommandError::failure("the file has no keys to wait for")
}

impl Wanted<'_> {
    /// Returns the changes that make the store match the file.
    async fn find_changes(&self) -> Result<Vec<PlannedChange>, CommandError> {
        let mut changes = changes::to_write(self.context, self.entries.clone()).await?;
        let keys: Vec<Bytes> = self.entries.iter().map(|(key, _)| key.clone()).collect();
        for folder in &self.pruned {
            changes.append(&mut changes::to_delete(self.context, folder, &keys).await?);
        }
        changes.retain(|change| change.after.is_some() || self.is_pruned(&change.key));
        changes.sort_by(|a, b| a.key.cmp(&b.key));
        Ok(changes)
    }

    /// Like `find_changes`, but also writes the keys that match the file only because of a trial.
    async fn find_writes(&self) -> Result<Vec<PlannedChange>, CommandError> {
        let Wanted { context, entries, pruned, .. } = self;
        let keys =
            NamedKeys { context, entries, pruned, is_pruned: |key: &[u8]| self.is_pruned(key) };
        Box::pin(keys.find_writes(async || self.find_changes().await)).await
    }

    /// On a terminal, suggests `track` and prompts. Returns whether it has prompted.
    async fn confirm(&self, changes: &[PlannedChange]) -> Result<bool, CommandError> {
        let context = self.context;
        if !io::stderr().is_terminal() {
            return Ok(false);
        }
        let of_changes = || common_folder(&changes[0].key, &changes[changes.len() - 1].key);
        let folder = self.folder.clone().unwrap_or_else(of_changes);
        if kept::is_tracked(context, &folder).await == Some(false) {
            let folder = if folder.is_empty() { "''".to_owned() } else { shown(&folder) };
            context.note(format_args!(
                "{folder} is not tracked; `callboard track {folder}` keeps changes revertible after compaction"
            ));
        }
        let prompts = io::stdin().is_terminal() && !self.args.yes;
        let summary = changes::summary(changes);
        if prompts && !context.ask(&format!("{summary}. Apply these changes?"))? {
            return Err(CommandError::failure("aborted; nothing was written"));
        }
        Ok(prompts)
    }

    /// Returns the folder whose named watchers count, so that they do not depend on the changes.
    fn watched_folder(&self) -> Result<Bytes, CommandError> {
        let ((first, _), (last, _)) =
            self.entries.first().zip(self.entries.last()).ok_or_else(no_keys)?;
        let of_keys = Some(common_folder(first, last)).filter(|folder| folder.len() > 1);
        // The watchers of unrelated keys would count.
        let scattered =
            || CommandError::arguments("--applied-by requires keys that are in one folder");
        self.folder.clone().or(of_keys).ok_or_else(scattered)
    }

    /// Waits until keys that already match the file have been sent. The command may be repeating one
    /// whose wait has failed.
    async fn wait_unchanged(&self) -> Result<(), CommandError> {
        let wait = DeliveryWait::new(self.args.deployment.options);
        let (key, _) = self.entries.first().ok_or_else(no_keys)?;
        let revision = current_revision(self.context, key.clone()).await?;
        let keys = self.entries.iter().map(|(key, _)| key).chain(&self.pruned);
        wait.after_write(self.context, &covering_parameter(keys), revision).await
    }

    /// Returns changes that write each key of the file, whatever its value.
    async fn rewrite(&self) -> Result<Vec<PlannedChange>, CommandError> {
        let mut changes = Vec::new();
        for entries in self.entries.chunks(OPERATIONS_MAX) {
            let keys = entries.iter().map(|(key, _)| key.clone());
            for ((key, value), before) in
                entries.iter().zip(read_keys(self.context, keys, 0).await?)
            {
                changes.push(PlannedChange {
                    key: key.clone(),
                    before,
                    after: Some(value.clone()),
                });
            }
        }
        Ok(changes)
    }
}

impl Change for Wanted<'_> {
    async fn plan(&mut self, rewrites: bool) -> Result<(PlanKind, DeployedKeys), CommandError> {
        let mut changes = self.find_changes().await?;
        if changes.is_empty() && rewrites {
            changes = self.rewrite().await?;
        }
        let kind = if changes.is_empty() {
            PlanKind::Nothing
        } else if is_rewrite(&changes) {
            PlanKind::Rewrite
        } else if PendingWrite::new(self.context, &changes, self.args.split, OnConflict::KeepAtomic)
            .await?
            .is_split()
        {
            PlanKind::Split
        } else {
            PlanKind::Atomic
        };
        // A split change cannot replace a trial.
        if kind == PlanKind::Split && !self.args.deployment.revert_on_failure {
            changes =
                Some(self.find_writes().await?).filter(|it| !it.is_empty()).unwrap_or(changes);
        }
        let changed: BTreeSet<_> = changes.iter().map(|change| &change.key).collect();
        let unchanged = self.entries.iter().filter(|(key, _)| !changed.contains(key));
        let unchanged = unchanged.cloned().collect();
        Ok((kind, DeployedKeys { changes, unchanged, ..DeployedKeys::default() }))
    }

    fn is_pruned(&self, key: &[u8]) -> bool {
        // What was not read may still define these keys.
        let mut rests = self.skipped.iter().filter_map(|name| key.strip_prefix(&name[..]));
        self.pruned.iter().any(|folder| key.starts_with(folder))
            && !rests.any(|rest| rest.is_empty() || rest.starts_with(b"/"))
    }

    async fn review(&self, kind: PlanKind, keys: &DeployedKeys) -> Result<bool, CommandError> {
        let context = self.context;
        if matches!(kind, PlanKind::Nothing | PlanKind::Rewrite) {
            context.note("no differences");
            return Ok(false);
        }
        show(context, &keys.changes)?;
        if self.args.deployment.revert_on_failure && kind == PlanKind::Split {
            let message = "--revert-on-failure requires that the change fits in one revision";
            return Err(CommandError::failure(message).with_hint("nothing was written"));
        }
        if kind == PlanKind::Split {
            self.args.split.announce(context, keys.changes.len() as u64)?;
        }
        self.confirm(&keys.changes).await
    }

    async fn write(&mut self, keys: &DeployedKeys) -> Result<RangeInclusive<i64>, CommandError> {
        // A part of a rewrite shows clients the same values as all of it.
        let split = SplitArgs { in_parts: self.args.split.in_parts || is_rewrite(&keys.changes) };
        let pending =
            PendingWrite::new(self.context, &keys.changes, split, OnConflict::KeepAtomic).await?;
        let report = pending.write().await?;
        report.check()?;
        Ok(report.revisions.expect("a change without conflicts has a transaction"))
    }

    fn announce(&self, kind: PlanKind, keys: &DeployedKeys, _: i64) {
        if kind != PlanKind::Rewrite {
            self.context.note(format_args!("written: {}", changes::summary(&keys.changes)));
        }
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

/// Reads the file.
fn load<'a>(context: &'a Context, args: &'a ApplyArgs) -> Result<Wanted<'a>, CommandError> {
    let (path, folder) = match &args.folder {
        Some(folder) => {
            let (path, folder) = source::order_arguments(&args.file, folder)?;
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
    folders.sort();
    // Drop folders nested inside others.
    folders.dedup_by(|folder, parent| folder.starts_with(parent));
    let pruned = if args.prune { folders } else { Vec::new() };
    let folder = args.folder.is_some().then_some(folder);
    Ok(Wanted { context, args, folder, entries, pruned, skipped })
}
