//! `callboard import`: loads keys from a file into the store.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{
    context::Context,
    documents::{self, DocumentFormat},
    error::CommandError,
    input::arguments::to_bytes,
    keys::{changes, folders::folder_prefix},
};

/// Import keys from a file or directory
///
/// Reads what `callboard export` writes, and what people write: a map for each folder, with the keys and their values.
/// Other keys in the folder stay; `callboard apply --prune` deletes them.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard import /app/ app.yaml
  callboard import /app/ config/
  callboard export /prod/ | callboard import /staging/ -")]
pub struct ImportArgs {
    /// The folder; "" if the names in the file are full keys
    folder: OsString,
    /// A YAML or JSON file, a directory with one file per key, or - for standard input
    source: PathBuf,
    /// The format, if it cannot be inferred from the source's name
    #[arg(long, value_enum)]
    format: Option<DocumentFormat>,
    /// Do not prompt before overwriting keys
    #[arg(long, short)]
    yes: bool,
}

/// Runs the command.
pub async fn run(context: &Context, args: ImportArgs) -> Result<(), CommandError> {
    let document = documents::load(context, &args.source, args.format).map_err(|error| {
        if !args.source.exists() && Path::new(&args.folder).is_file() {
            return error
                .with_hint("first the folder, then the file: callboard import /app/ app.yaml");
        }
        error
    })?;
    let entries = document.in_folder(&folder_prefix(&to_bytes(&args.folder)))?;
    if entries.is_empty() {
        let name = args.source.display();
        return Err(CommandError::input(format!("{name} has no keys")));
    }
    let count = entries.len();
    let changes = changes::to_write(context, entries).await?;
    let summary = changes::summary(&changes);
    if summary.changed > 1 && !args.yes {
        let question = format!("Overwrite {} keys that have other values?", summary.changed);
        if !context.confirm(&question)? {
            return Err(CommandError::failure("nothing is written"));
        }
    }
    changes::write(context, &changes, false).await?;
    match count as u64 - summary.total() {
        0 => context.note(summary),
        _ if summary.total() == 0 => context.note("no differences"),
        same => context.note(format_args!("{summary}, {same} as before")),
    }
    Ok(())
}
