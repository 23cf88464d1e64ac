//! Locates and loads the document that `import` and `apply` read.

use std::{
    ffi::{OsStr, OsString},
    fs,
    io::{self, Read as _},
    mem,
    num::NonZeroUsize,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use callboard_client::{
    context::Context, error::CommandError, output::without_control_characters,
    system::atomic_file::is_device,
};

use super::{Document, DocumentFormat, files, reader};

/// The options that control how a document is read.
#[derive(clap::Args, Debug)]
pub struct SourceOptions {
    /// The format, if it cannot be inferred from the file name or the piped input
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DocumentFormat>,
    /// The documents to read from a YAML file that has several, counted from 1. In a list such as
    /// 1,3, later documents override earlier ones
    #[arg(long = "document", value_name = "N", value_delimiter = ',')]
    documents: Vec<NonZeroUsize>,
    /// Leave out the entries of a directory that represent no key, and the leased keys of a dump
    #[arg(long)]
    allow_skipped: bool,
    /// Accept a file that causes warnings, such as for a `$NAME` that is not expanded
    #[arg(long)]
    as_written: bool,
}

impl SourceOptions {
    /// Reports the parts of a source that cannot be used, and fails unless that is accepted.
    fn skip(&self, context: &Context, parts: &[String]) -> Result<(), CommandError> {
        if !self.allow_skipped && !parts.is_empty() {
            let lines: Vec<_> = parts.iter().map(|part| format!("cannot use {part}")).collect();
            return Err(CommandError::input(lines.join("\n"))
                .with_hint("nothing was written; --allow-skipped uses the rest"));
        }
        for part in parts {
            context.note(format_args!("skipped {part}"));
        }
        Ok(())
    }
}

/// Returns the source and the folder, swapped if they were clearly given in the opposite order. Fails
/// if both are documents, as after a wildcard in a shell.
pub fn order_arguments<'a>(
    mut source: &'a OsString,
    mut folder: &'a OsString,
) -> Result<(&'a Path, &'a OsString), CommandError> {
    if is_swapped(Path::new(source), Path::new(folder)) {
        mem::swap(&mut source, &mut folder);
    }
    let path = Path::new(folder);
    let is_file_name = path.is_relative()
        && !folder.as_encoded_bytes().ends_with(b"/")
        && DocumentFormat::from_file_name(path).is_some();
    if path.is_file() || is_file_name {
        let name = path.display();
        return Err(CommandError::arguments(format!("expected a folder, but {name} names a file"))
            .with_hint(format!(
                "give one file at a time; for a folder of that name, write {name}/"
            )));
    }
    Ok((Path::new(source), folder))
}

/// A folder such as `/` or `/app/` often exists as a local directory too, so the existence of a
/// directory alone never decides.
fn is_swapped(source: &Path, folder: &Path) -> bool {
    let is_file = |path: &Path| is_stdin(path) || path.exists() && !path.is_dir();
    let is_document = |path: &Path| {
        let is_folder = path.as_os_str().as_encoded_bytes().ends_with(b"/");
        is_stdin(path) || !is_folder && DocumentFormat::from_file_name(path).is_some()
    };
    let is_local = |path: &Path| path.starts_with(".") || path.starts_with("..");
    let is_directory_first = is_local(folder) && (source.is_absolute() || source == Path::new(""));
    if is_file(source) || is_local(source) {
        false
    } else if source.is_dir() {
        is_document(folder) && !folder.is_dir() || is_device(folder) || is_directory_first
    } else {
        !is_document(source) && (is_file(folder) || is_document(folder) || is_directory_first)
    }
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == OsStr::new("-")
}

/// Returns the name of a source for messages.
pub fn display_name(path: &Path) -> String {
    if is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads a document whose keys are meant for `folder`; the path `-` means standard input.
pub fn load(
    context: &Context,
    path: &Path,
    options: &SourceOptions,
    folder: &Bytes,
) -> Result<Document, CommandError> {
    let name = display_name(path);
    let failed = |error: io::Error| CommandError::io(&name, &error);
    let is_pipe = is_stdin(path) || is_device(path);
    if !is_pipe && let Err(error) = fs::metadata(path) {
        let folder = String::from_utf8_lossy(folder);
        let is_directory =
            folder.len() > 1 && !folder.starts_with('/') && Path::new(&*folder).is_dir();
        let hint = format!("to read the directory {folder}, write it as ./{folder}");
        return Err(if is_directory { failed(error).with_hint(hint) } else { failed(error) });
    }
    let format = match options.format {
        None if is_pipe => DocumentFormat::from_file_name(path),
        None => Some(DocumentFormat::for_path(path)?),
        format => format,
    };
    if !options.documents.is_empty() && format.is_some_and(|format| format != DocumentFormat::Yaml)
    {
        return Err(CommandError::arguments("--document applies only to YAML"));
    }
    if format == Some(DocumentFormat::Files) {
        return load_directory(context, path, options);
    }
    let mut bytes = Vec::new();
    if is_stdin(path) {
        io::stdin().lock().read_to_end(&mut bytes).map_err(failed)?;
    } else {
        bytes = fs::read(path).map_err(failed)?;
    }
    let documents: Vec<usize> = options.documents.iter().map(|number| number.get()).collect();
    let (mut document, warnings) = reader::read(&bytes, format, &documents)
        .map_err(|error| CommandError::input(error.describe(&name)))?;
    for warning in warnings {
        context.note(warning.describe(&name));
    }
    if document.is_doubtful && !options.as_written {
        return Err(CommandError::input(format!("{name} may not have the intended values"))
            .with_hint("nothing was written; correct the file, or pass --as-written"));
    }
    if document.leased > 0 {
        options.skip(context, &[format!("keys that have a lease: {}", document.leased)])?;
    }
    if document.is_dump && !folder.is_empty() {
        make_relative(context, &mut document, folder)?;
    }
    Ok(document)
}

fn load_directory(
    context: &Context,
    path: &Path,
    options: &SourceOptions,
) -> Result<Document, CommandError> {
    let mut ignored = Vec::new();
    let document =
        files::read(path, &mut ignored).map_err(|error| CommandError::input(error.to_string()))?;
    let describe = |path: &PathBuf| format!("{}: it does not represent a key", path.display());
    options.skip(context, &ignored.iter().map(describe).collect::<Vec<_>>())?;
    Ok(document)
}

/// Makes the full keys of a dump relative to `folder`. If all of them are already in the folder,
/// they keep their names. Otherwise, the whole dump is placed below it.
fn make_relative(
    context: &Context,
    document: &mut Document,
    folder: &Bytes,
) -> Result<(), CommandError> {
    let entries = &mut document.entries;
    let Some((first, _)) = entries.first().cloned() else { return Ok(()) };
    let is_inside = entries.iter().all(|(key, _)| key.starts_with(folder));
    for (key, _) in entries.iter_mut() {
        let start = if is_inside { folder.len() } else { usize::from(key.starts_with(b"/")) };
        *key = key.slice(start..);
    }
    if !is_inside {
        let stored = without_control_characters(&[&folder[..], &entries[0].0].concat());
        let first = without_control_characters(&first);
        context.note(format_args!("the dump is placed below the folder: {first} becomes {stored}"));
    }
    entries.sort();
    if let Some(pair) = entries.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        let key = without_control_characters(&pair[0].0);
        let error = CommandError::input(format!("the dump contains both {key} and /{key}"));
        return Err(error.with_hint("use \"\" as the folder to keep the keys unchanged"));
    }
    Ok(())
}
