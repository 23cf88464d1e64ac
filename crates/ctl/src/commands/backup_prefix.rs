//! The last step of `callboard backup restore --only`: makes a prefix in the running cluster match
//! its contents at the restore point.

use std::io::{self, IsTerminal as _};

use bytes::Bytes;
use callboard_client::{context::Context, error::CommandError, output::shown};
use jiff::Timestamp;

use super::backup_compare;
use crate::deployment::current_revision;
use crate::keys::{
    changes::{self, PendingWrite, PlannedChange},
    directories::Directories,
    folders::range_of,
    lifetime::Lifetimes,
    on_trial::with_keys_on_trial,
    writer::{OnConflict, SplitArgs},
};

/// A prefix at the restore point. The server crate reads it from the backup.
#[derive(Default)]
pub struct PrefixContents {
    /// The prefix, which ends with a slash.
    pub prefix: Bytes,
    /// The permanent keys, sorted.
    pub keys: Vec<RestoredKey>,
    /// The keys that had a lease or a TTL. They are neither restored nor deleted.
    pub leased: Vec<Bytes>,
    /// The permanent v2 directories that contain no permanent key, parents first.
    pub directories: Vec<Bytes>,
}

/// A key and its value at the restore point.
pub struct RestoredKey {
    pub key: Bytes,
    pub value: Bytes,
}

/// How a prefix is restored.
pub struct PrefixOptions {
    /// Whether to show the differences without applying them.
    pub dry_run: bool,
    /// Whether to skip the prompt for confirmation.
    pub yes: bool,
    /// Whether to leave out the keys that were permanent, but now have a lease or a TTL.
    pub ignore_expiry: bool,
    /// Whether the changes may take several transactions.
    pub in_parts: bool,
    /// The contents may predate the requested restore point, and the user has not accepted that.
    pub unconfirmed_earlier: bool,
    /// The requested time, if it is after the end of the backup.
    pub until: Option<Timestamp>,
    /// The ID of the backup's cluster.
    pub backup_cluster: u64,
    /// The directory from which that ID was taken, if any. The running cluster must then have it.
    pub recorded_in: Option<String>,
    /// The latest revision in the backup.
    pub backup_revision: i64,
}

/// Restores the prefix. As with `apply`, exit status 2 means that a dry run found differences.
pub async fn restore(
    context: &Context,
    contents: &PrefixContents,
    options: &PrefixOptions,
) -> Result<(), CommandError> {
    let with_status = |error, status| CommandError { program_status: Some(status), ..error };
    match apply_differences(context, contents, options).await {
        Ok(true) if options.dry_run => Err(with_status(CommandError::failure(""), 2)),
        Ok(_) => Ok(()),
        Err(error) if error.exit_code() == 2 => Err(with_status(error, 1)),
        Err(error) => Err(error),
    }
}

/// Returns whether there were differences.
async fn apply_differences(
    context: &Context,
    contents: &PrefixContents,
    options: &PrefixOptions,
) -> Result<bool, CommandError> {
    if let Some(dir) = &options.recorded_in {
        backup_compare::check_recorded(context, options.backup_cluster, dir).await?;
    }
    let range = range_of(&contents.prefix);
    let revision = current_revision(context, contents.prefix.clone()).await?;
    let changes = plan_keys(context, contents, options).await?;
    let writes = if options.dry_run {
        changes.clone()
    } else {
        Box::pin(with_keys_on_trial(context, &range, revision, &changes, &contents.leased)).await?
    };
    let directories = Directories::new(context).await?;
    let missing = directories.missing(&contents.directories).await?;
    let wanted = if missing.is_some() { &contents.directories[..] } else { &[] };
    let missing = missing.unwrap_or_else(|| {
        let count = contents.directories.len();
        context.note(format_args!("skipping empty directories (the v2 API is disabled): {count}"));
        Vec::new()
    });
    if writes.is_empty() && missing.is_empty() {
        context.note("no differences");
        return Ok(false);
    }
    for change in &changes {
        let mut text = context.output.text();
        change.difference().print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    for path in &missing {
        context.output.write(format!("+ {}/ (empty directory)\n", shown(path)).as_bytes())?;
    }
    let summary = match (changes::summary(&changes), missing.len()) {
        (keys, 0) => keys.to_string(),
        (_, count) if changes.is_empty() => format!("empty directories: {count}"),
        (keys, count) => format!("{keys}; empty directories: {count}"),
    };
    let split = SplitArgs { in_parts: options.in_parts };
    if options.dry_run {
        changes::preview_split(context, &writes, split).await?;
        context.note(format_args!("dry run: would write these changes ({summary})"));
        return Ok(true);
    }
    let pending = PendingWrite::prepare(context, &writes, split, OnConflict::Skip).await?;
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    let question = "These keys may be older than the requested restore point. Use them anyway?";
    let mut is_earlier = options.unconfirmed_earlier;
    if let Some(time) = options.until.filter(|_| is_earlier) {
        let (cluster, revision) = (options.backup_cluster, options.backup_revision);
        is_earlier =
            backup_compare::is_complete(context, cluster, revision, time).await != Some(true);
    }
    if is_earlier && !(is_interactive && !options.yes && context.ask(question)?) {
        let message = "nothing was restored: the backup does not reach the restore point";
        return Err(CommandError::failure(message)
            .with_hint("--accept-earlier restores the earlier state that is shown above"));
    }
    if is_interactive
        && !options.yes
        && !context.ask(&format!("{summary}. Apply these changes?"))?
    {
        return Err(CommandError::failure("nothing was restored"));
    }
    let report = pending.write().await?;
    // Deleting the last key of a directory can remove that too, so all of them are created.
    for path in wanted {
        let hint = "the keys are restored; run the command again for the directories";
        if let Err(error) = directories.create(path).await {
            report.check()?;
            return Err(error.with_hint(hint));
        }
    }
    report.check()?;
    context.note(format_args!("written: {summary}"));
    Ok(true)
}

/// Returns the changes to the keys. A key that expires now, or did then, is left alone.
async fn plan_keys(
    context: &Context,
    contents: &PrefixContents,
    options: &PrefixOptions,
) -> Result<Vec<PlannedChange>, CommandError> {
    let entries =
        contents.keys.iter().map(|restored| (restored.key.clone(), restored.value.clone()));
    let mut changes = changes::to_write(context, entries.collect()).await?;
    let planned = changes.len();
    let lifetimes = Lifetimes::read(context, range_of(&contents.prefix)).await?;
    changes.retain(|change| {
        change.before.as_ref().is_none_or(|key| !lifetimes.of(&key.key, key.lease).expires())
    });
    if let skipped @ 1.. = planned - changes.len() {
        if !options.ignore_expiry {
            let message =
                format!("nothing was restored: keys that now have a lease or a TTL: {skipped}");
            return Err(
                CommandError::failure(message).with_hint("--ignore-expiry restores the other keys")
            );
        }
        context.note(format_args!("skipping keys that now have a lease or a TTL: {skipped}"));
    }
    let restored = contents.keys.iter().map(|restored| &restored.key);
    let mut kept: Vec<Bytes> = restored.chain(&contents.leased).cloned().collect();
    kept.sort_unstable();
    changes.append(&mut changes::to_delete(context, &contents.prefix, &kept).await?);
    changes.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(changes)
}
