//! `callboard tree`: lists a folder recursively.

use std::{ffi::OsString, fmt::Write as _};

use callboard_client::{
    context::Context, error::CommandError, input::arguments::to_bytes, settings::Format,
};
use callboard_common::sizes::format_size;

use super::ls::{next_rows, print_name};
use crate::keys::folders::{self, FolderWalk, number_of_keys};

/// Show the keys and folders in a folder as a tree
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard tree /app/
  callboard tree --depth 2 -l    two levels of folders, with the number of keys in each")]
pub struct TreeArgs {
    /// The folder
    folder: Option<OsString>,
    /// The maximum depth [default: unlimited]
    #[arg(long, short = 'L', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    depth: Option<u32>,
    /// Show the number of keys in folders, and the sizes of values
    #[arg(long, short)]
    long: bool,
}

pub async fn run(context: &Context, args: TreeArgs) -> Result<(), CommandError> {
    if context.output.format != Format::Simple {
        return Err(context.output.unsupported());
    }
    let name = args.folder.as_ref().map_or_default(to_bytes);
    let folder = folders::folder_prefix(&name);
    let depth = args.depth.map_or(usize::MAX, |depth| depth as usize);
    let mut walk = FolderWalk::open(context, folder.clone(), depth).await?;
    let mut rows = next_rows(context, &mut walk, args.long, false).await?;
    if rows.is_empty() && !name.is_empty() {
        return Err(folders::missing(context, &folder).await);
    }
    let mut text = context.output.text();
    if !folder.is_empty() {
        print_name(&folder, true, &mut text);
        text.data_line(b"");
    }
    // For each open folder, whether it is the last entry in its parent.
    let mut open: Vec<bool> = Vec::new();
    let (mut folder_count, mut key_count, mut hidden_count) = (0_u64, 0_u64, 0_u64);
    while !rows.is_empty() {
        for row in rows {
            let entry = &row.entry;
            open.truncate(entry.level);
            for is_last in &open {
                _ = text.write_str(if *is_last { "    " } else { "│   " });
            }
            _ = text.write_str(if entry.is_last { "└── " } else { "├── " });
            open.push(entry.is_last);
            print_name(entry.name(), entry.keys.is_some(), &mut text);
            match (entry.keys, row.size) {
                (Some(keys), _) if args.long => _ = write!(text, "  {}", number_of_keys(keys)),
                (None, Some(size)) => _ = write!(text, "  {}", format_size(size)),
                _ => {}
            }
            text.data_line(b"");
            match entry.keys {
                Some(_) => folder_count += 1,
                None => key_count += 1,
            }
            if entry.level + 1 == depth {
                hidden_count += entry.keys.unwrap_or(0);
            }
        }
        context.output.write(&text.into_bytes())?;
        text = context.output.text();
        rows = next_rows(context, &mut walk, args.long, false).await?;
    }
    if context.output.is_human_readable {
        let folders = if folder_count == 1 { "folder" } else { "folders" };
        _ = write!(text, "\n{folder_count} {folders}, {}", number_of_keys(key_count));
        if hidden_count > 0 {
            _ = write!(text, "; {} below depth {depth} not shown", number_of_keys(hidden_count));
        }
        _ = writeln!(text);
    }
    context.output.write(&text.into_bytes())
}
