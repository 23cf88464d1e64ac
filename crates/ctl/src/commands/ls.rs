//! `callboard ls`: lists the keys and folders in a folder.

use std::{ffi::OsString, fmt::Write as _, mem};

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{Table, Text, shown, to_json},
    rpc::{
        api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
        server_error::ServerErrorKind,
    },
    settings::Format,
};
use callboard_common::sizes::format_size;
use ratatui::{crossterm::terminal, text::Span};
use serde::Serialize;

use crate::keys::{
    folders::{self, Entry, FolderWalk},
    range::Pages,
    transactions::{OPERATIONS_MAX, read_keys},
};

/// The maximum number of entries to arrange in columns on a terminal.
const COLUMN_ENTRIES_MAX: usize = 1000;

const FOLDER_COLOR: &str = "\x1b[1;34m";
const PLAIN: &str = "\x1b[0m";

/// List the keys and folders in a folder
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard ls                 the top-level keys and folders
  callboard ls -l /app/        with sizes, revisions, and the number of keys in each folder
  callboard ls --full /app/    full keys, for use in scripts")]
pub struct LsArgs {
    /// The folder. The key /app/db/host is host in the folder /app/db/
    folder: Option<OsString>,
    /// Show key counts for folders, and value size, revision, version and lease for keys
    #[arg(long, short)]
    long: bool,
    /// Also show each folder's total size. This reads every value
    #[arg(long)]
    total_size: bool,
    /// Print full keys instead of relative names
    #[arg(long, short)]
    full: bool,
}

/// An entry with the details of `--long`.
#[derive(Debug)]
pub(super) struct Row {
    pub entry: Entry,
    /// The size of the value, or of all values in a folder.
    pub size: Option<u64>,
    /// The key without its value.
    key_value: Option<KeyValue>,
}

pub async fn run(context: &Context, args: LsArgs) -> Result<(), CommandError> {
    let name = args.folder.as_ref().map_or_default(to_bytes);
    let is_long = args.long || args.total_size;
    let mut printer = Printer {
        context,
        is_long,
        is_full: args.full,
        is_first: true,
        columns: Vec::new(),
        has_columns: context.output.is_human_readable && !is_long,
        table: Table::default(),
    };
    printer.check_format()?;
    let mut walk = match FolderWalk::open(context, folders::folder_prefix(&name), 1).await {
        // The name may be that of a key, which the user may read.
        Err(denial) if denial.server_error == Some(ServerErrorKind::PermissionDenied) => {
            printer.print(key_itself(context, &name).await.map_err(|_| denial)?)?;
            return printer.finish();
        }
        walk => walk?,
    };
    let mut rows = next_rows(context, &mut walk, is_long, args.total_size).await?;
    let itself = RangeRequest { key: name.clone(), ..RangeRequest::default() };
    if rows.is_empty() && !name.is_empty() && walk.readable().overlaps(&itself) {
        rows = key_itself(context, &name).await?;
    }
    while !rows.is_empty() {
        printer.print(rows)?;
        rows = next_rows(context, &mut walk, is_long, args.total_size).await?;
    }
    printer.finish()
}

/// Returns a folder's next batch of entries, which is empty at the end.
pub(super) async fn next_rows(
    context: &Context,
    walk: &mut FolderWalk<'_>,
    is_long: bool,
    has_total_size: bool,
) -> Result<Vec<Row>, CommandError> {
    let mut rows = Vec::new();
    while rows.len() < OPERATIONS_MAX
        && let Some(entry) = walk.next().await?
    {
        let size = match entry.keys {
            Some(_) if has_total_size => Some(total_size(context, &entry, walk).await?),
            _ => None,
        };
        rows.push(Row { entry, size, key_value: None });
    }
    if is_long {
        // Read values only for the listed keys, not for keys below them.
        let is_key = |row: &&Row| row.entry.keys.is_none();
        let keys: Vec<_> = rows.iter().filter(is_key).map(|row| row.entry.key.clone()).collect();
        let mut found = read_keys(context, keys, walk.revision()).await?.into_iter().flatten();
        for row in rows.iter_mut().filter(|row| row.entry.keys.is_none()) {
            row.key_value = found.next();
            row.size = row.key_value.as_mut().map(|kv| mem::take(&mut kv.value).len() as u64);
        }
    }
    Ok(rows)
}

async fn total_size(
    context: &Context,
    folder: &Entry,
    walk: &FolderWalk<'_>,
) -> Result<u64, CommandError> {
    let request = RangeRequest { revision: walk.revision(), ..folders::range_of(&folder.key) };
    let (mut pages, mut size) = (Pages::new(context, request).within(walk.readable()), 0);
    while let Some(page) = pages.next().await? {
        size += page.kvs.iter().map(|kv| kv.value.len() as u64).sum::<u64>();
    }
    Ok(size)
}

/// Returns the key that has the same name as an empty folder.
async fn key_itself(context: &Context, name: &bytes::Bytes) -> Result<Vec<Row>, CommandError> {
    let Some(mut key_value) = read_keys(context, [name.clone()], 0).await?.pop().flatten() else {
        return Err(folders::missing(context, name).await);
    };
    let size = Some(mem::take(&mut key_value.value).len() as u64);
    let entry = Entry { key: name.clone(), name_start: 0, level: 0, is_last: true, keys: None };
    Ok(vec![Row { entry, size, key_value: Some(key_value) }])
}

struct Printer<'a> {
    context: &'a Context,
    is_long: bool,
    is_full: bool,
    is_first: bool,
    /// Names that may be arranged in columns.
    columns: Vec<Row>,
    has_columns: bool,
    table: Table,
}

impl Printer<'_> {
    fn check_format(&self) -> Result<(), CommandError> {
        match self.context.output.format {
            Format::Simple | Format::Json | Format::Table => Ok(()),
            _ => Err(self.context.output.unsupported()),
        }
    }

    fn print(&mut self, mut rows: Vec<Row>) -> Result<(), CommandError> {
        let mut text = self.context.output.text();
        match self.context.output.format {
            Format::Json => {
                for row in rows {
                    _ = text.write_str(if mem::take(&mut self.is_first) { "[" } else { ",\n " });
                    _ = text.write_str(&to_json(&JsonRow::from(&row)).unwrap_or_default());
                }
            }
            Format::Table => {
                let cells = rows.iter().map(|row| {
                    let mut cells = details(row, false).to_vec();
                    cells.push(shown(self.name(row)));
                    cells
                });
                let cells: Vec<_> = cells.collect();
                self.table.rows.extend(cells);
            }
            _ if self.has_columns => {
                self.columns.append(&mut rows);
                if self.columns.len() > COLUMN_ENTRIES_MAX {
                    self.has_columns = false;
                    let rows = mem::take(&mut self.columns);
                    return self.print(rows);
                }
            }
            _ if self.is_long => self.print_long(&rows, &mut text),
            _ => {
                for row in &rows {
                    self.print_name(row, &mut text);
                    text.data_line(b"");
                }
            }
        }
        self.context.output.write(&text.into_bytes())
    }

    fn finish(self) -> Result<(), CommandError> {
        let mut text = self.context.output.text();
        match self.context.output.format {
            Format::Json => {
                _ = text.write_str(if self.is_first { "[]\n" } else { "]\n" });
            }
            Format::Table => {
                let headings = HEADINGS.map(str::to_owned).to_vec();
                _ = text.write_str(&Table { headings, ..self.table }.to_ascii());
            }
            _ => self.print_columns(&mut text),
        }
        self.context.output.write(&text.into_bytes())
    }

    fn name<'a>(&self, row: &'a Row) -> &'a [u8] {
        if self.is_full { &row.entry.key } else { row.entry.name() }
    }

    fn print_name(&self, row: &Row, text: &mut Text) {
        print_name(self.name(row), row.entry.keys.is_some(), text);
    }

    /// Prints names top to bottom in as many columns as fit the terminal.
    fn print_columns(&self, text: &mut Text) {
        let widths: Vec<usize> =
            self.columns.iter().map(|row| Span::raw(shown(self.name(row))).width() + 2).collect();
        let terminal_width = terminal::size().map_or(80, |(width, _)| usize::from(width).max(1));
        let lines = lines_of_columns(&widths, terminal_width);
        for line in 0..lines {
            for index in (line..widths.len()).step_by(lines) {
                self.print_name(&self.columns[index], text);
                if index + lines < widths.len() {
                    let column = index / lines * lines..(index / lines + 1) * lines;
                    let width = widths[column].iter().max().unwrap_or(&0);
                    _ = write!(text, "{:1$}", "", width - widths[index] + 2);
                }
            }
            text.data_line(b"");
        }
    }

    fn print_long(&mut self, rows: &[Row], text: &mut Text) {
        let is_human_readable = self.context.output.is_human_readable;
        let cells: Vec<[String; 5]> =
            rows.iter().map(|row| details(row, is_human_readable)).collect();
        if !is_human_readable {
            for (row, cells) in rows.iter().zip(cells) {
                _ = write!(text, "{}\t", cells.map(or_dash).join("\t"));
                self.print_name(row, text);
                text.data_line(b"");
            }
            return;
        }
        let has_heading = mem::take(&mut self.is_first);
        let widths: Vec<usize> = (0..5)
            .map(|column| {
                let cells = cells.iter().map(|cells| cells[column].chars().count());
                cells.max().unwrap_or(0).max(HEADINGS[column].len())
            })
            .collect();
        let print_cells = |cells: &[&str], text: &mut Text| {
            for (cell, width) in cells.iter().zip(&widths) {
                _ = write!(text, "{cell:>width$}  ");
            }
        };
        if has_heading {
            print_cells(&HEADINGS[..5], text);
            _ = writeln!(text, "{}", HEADINGS[5]);
        }
        for (row, cells) in rows.iter().zip(&cells) {
            print_cells(&cells.each_ref().map(String::as_str), text);
            self.print_name(row, text);
            text.data_line(b"");
        }
    }
}

const HEADINGS: [&str; 6] = ["KEYS", "SIZE", "REVISION", "VERSION", "LEASE", "NAME"];

/// Returns the cells before the name. Those without a value are empty.
fn details(row: &Row, is_human_readable: bool) -> [String; 5] {
    let size = match row.size {
        Some(size) if is_human_readable => format_size(size),
        Some(size) => size.to_string(),
        None => String::new(),
    };
    let keys = row.entry.keys.map_or_default(|keys| keys.to_string());
    let Some(kv) = &row.key_value else {
        return [keys, size, String::new(), String::new(), String::new()];
    };
    let lease = if kv.lease == 0 { String::new() } else { format!("{:x}", kv.lease) };
    [keys, size, kv.mod_revision.to_string(), kv.version.to_string(), lease]
}

fn or_dash(cell: String) -> String {
    if cell.is_empty() { "-".to_owned() } else { cell }
}

/// Adds a key or folder name. On a terminal, names are kept on one line and folders have a distinct
/// color.
pub(super) fn print_name(name: &[u8], is_folder: bool, text: &mut Text) {
    let color = if is_folder && text.has_colors { FOLDER_COLOR } else { "" };
    _ = text.write_str(color);
    if text.is_terminal {
        let name = text.compact(name);
        _ = text.write_str(&name);
    } else {
        text.data(name);
    }
    _ = text.write_str(if color.is_empty() { "" } else { PLAIN });
}

/// Returns the minimum number of lines needed to fit cells of these widths into columns.
fn lines_of_columns(widths: &[usize], terminal_width: usize) -> usize {
    let width = |lines: usize| -> usize {
        widths.chunks(lines).map(|column| column.iter().max().unwrap_or(&0)).sum()
    };
    // The last column needs no space after it.
    (1..widths.len()).find(|&lines| width(lines) <= terminal_width + 2).unwrap_or(widths.len())
}

/// An entry in JSON. Non-UTF-8 keys are base64-encoded.
#[derive(Serialize)]
struct JsonRow<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// The number of keys in a folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    create_revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mod_revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<i64>,
}

impl<'a> From<&'a Row> for JsonRow<'a> {
    fn from(row: &'a Row) -> JsonRow<'a> {
        use base64::{Engine as _, prelude::BASE64_STANDARD};
        let key = str::from_utf8(&row.entry.key).ok();
        let kv = row.key_value.as_ref();
        JsonRow {
            key,
            key_base64: key.is_none().then(|| BASE64_STANDARD.encode(&row.entry.key)),
            keys: row.entry.keys,
            size: row.size,
            create_revision: kv.map(|kv| kv.create_revision),
            mod_revision: kv.map(|kv| kv.mod_revision),
            version: kv.map(|kv| kv.version),
            lease: kv.map(|kv| kv.lease).filter(|&lease| lease != 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_arranged_in_few_lines() {
        assert_eq!(lines_of_columns(&[], 80), 0);
        assert_eq!(lines_of_columns(&[5, 5, 5], 13), 1);
        assert_eq!(lines_of_columns(&[5, 5, 5], 12), 2);
        assert_eq!(lines_of_columns(&[50, 50], 10), 2);
    }
}
