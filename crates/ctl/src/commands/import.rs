//! `callboard import`: loads keys from a file into the store.

use std::ffi::OsString;

use callboard_client::{context::Context, error::CommandError, input::arguments::to_bytes};

use crate::{
    documents::source::{self, SourceOptions},
    keys::{
        changes::{self, PendingWrite},
        folders::folder_prefix,
        on_trial::NamedKeys,
        writer::{OnConflict, SplitArgs},
    },
};

/// Import keys from a file or directory
///
/// Reads YAML, JSON, TOML, .env and .properties files, directories with one file per key, and dumps
/// from `etcdctl get -w json` and `consul kv export`. Maps become folders, a list becomes a JSON
/// array, and a null becomes an empty value. Other keys in the folder are kept; `callboard apply
/// --prune` deletes them. FOLDER and SOURCE may be given in either order.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard import /app/ app.yaml
  callboard import /app/ config/
  consul kv export app/ | callboard import / -
  callboard export /prod/ | callboard import /staging/ -")]
pub struct ImportArgs {
    /// The destination folder; "" if the names in the file are full keys
    folder: OsString,
    /// A file, a directory with one file per key, or - for standard input
    source: OsString,
    #[command(flatten)]
    options: SourceOptions,
    #[command(flatten)]
    split: SplitArgs,
    /// Do not prompt before overwriting keys
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(context: &Context, args: ImportArgs) -> Result<(), CommandError> {
    let (path, folder) = source::order_arguments(&args.source, &args.folder)?;
    let folder = folder_prefix(&to_bytes(folder));
    let entries = source::load(context, path, &args.options, &folder)?.in_folder(&folder)?;
    if entries.is_empty() {
        return Err(CommandError::input(format!("{} has no keys", source::display_name(path))));
    }
    let count = entries.len();
    let keys = NamedKeys { context, entries: &entries, pruned: &[], is_pruned: |_: &[u8]| false };
    let differences = async || changes::to_write(context, entries.clone()).await;
    let changes = Box::pin(keys.find_writes(differences)).await?;
    let summary = changes::summary(&changes);
    let pending =
        PendingWrite::prepare(context, &changes, args.split, OnConflict::Overwrite).await?;
    if summary.changed > 1 && !args.yes {
        let question = format!("Overwrite {} keys that have different values?", summary.changed);
        if !context.confirm(&question)? {
            return Err(CommandError::failure("aborted; nothing was written"));
        }
    }
    pending.write().await?.check()?;
    match count as u64 - summary.total() {
        0 => context.note(summary),
        _ if summary.total() == 0 => context.note("no differences"),
        same => context.note(format_args!("{summary}, {same} unchanged")),
    }
    Ok(())
}
