//! `callboard export`: writes the keys in a folder to a file.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{self, BufWriter, Stdout, Write},
    path::{Path, PathBuf},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::arguments::{parse_option_number, to_bytes},
    output::shown,
    progress::Progress,
    rpc::api::etcdserverpb::RangeRequest,
    settings::Format,
    system::atomic_file::{AtomicFile, is_stream, open_stream},
};

use crate::{
    documents::{
        DocumentFormat,
        files::FilesWriter,
        flat_writer::FlatWriter,
        writer::{DocumentWriter, Syntax},
    },
    keys::{
        folders::{folder_prefix, missing, range_of},
        range::Pages,
    },
};

/// Export a folder to a file or directory
///
/// Names are relative to FOLDER. In YAML, JSON and TOML, each subfolder is a map. `callboard import`
/// and `callboard apply` read the result. Leases are not exported.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard export /app/ app.yaml
  callboard export /app/ | less
  callboard export /app/ config/    # one file per key")]
pub struct ExportArgs {
    /// The folder; "" for all keys
    folder: OsString,
    /// A .yaml, .json, .toml, .env or .properties file, or a directory [default: YAML on standard output]
    target: Option<PathBuf>,
    /// The format, if it cannot be inferred from the target's name
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DocumentFormat>,
    /// Delete files in the target directory that no longer have a matching key
    #[arg(long)]
    prune: bool,
    /// Do not prompt before deleting files
    #[arg(long, short)]
    yes: bool,
    /// Export the keys as they were at this revision
    #[arg(long, value_name = "REVISION", default_value = "0", hide_default_value = true)]
    #[arg(value_parser = parse_option_number)]
    rev: i64,
}

pub async fn run(context: &Context, args: ExportArgs) -> Result<(), CommandError> {
    let target = args.target.as_deref().filter(|target| *target != Path::new("-"));
    let format = match (target, args.format) {
        (Some(target), None) if is_stream(target) => DocumentFormat::Yaml,
        (Some(target), None) => DocumentFormat::for_path(target)?,
        (None, Some(DocumentFormat::Files)) => {
            return Err(CommandError::arguments("--format files requires a target directory"));
        }
        (_, Some(format)) => format,
        (None, None) => match context.output.format {
            Format::Simple => DocumentFormat::Yaml,
            Format::Json => DocumentFormat::Json,
            _ => return Err(context.output.unsupported()),
        },
    };
    let name = to_bytes(&args.folder);
    let folder = folder_prefix(&name);
    let mut pages = Pages::new(context, RangeRequest { revision: args.rev, ..range_of(&folder) });
    let mut page = pages.next().await?.unwrap_or_default();
    if page.kvs.is_empty() {
        return Err(missing(context, &folder).await);
    }
    let failed = |error: io::Error| match target {
        None if error.kind() == io::ErrorKind::BrokenPipe => {
            CommandError::new(ExitStatus::ClosedOutput, "")
        }
        None => CommandError::io("standard output", &error),
        Some(target) => CommandError::io(target.display(), &error),
    };
    let count = page.count as u64;
    let progress = Progress::counting(context, count, "Exporting");
    let mut export = Export::create(target, format).map_err(failed)?;
    let mut leased = 0;
    loop {
        for key_value in &page.kvs {
            leased += u64::from(key_value.lease != 0);
            let name = &key_value.key[folder.len()..];
            export.add(name, &key_value.value).map_err(|error| match &export {
                Export::Flat(_) if error.kind() != io::ErrorKind::InvalidData => failed(error),
                Export::Flat(_) | Export::Files(_) => {
                    let error = CommandError::io(shown(&key_value.key), &error);
                    error.with_hint("YAML, JSON and TOML can represent any key")
                }
                Export::Document(_) => failed(error),
            })?;
        }
        progress.add(page.kvs.len() as u64);
        let Some(next) = pages.next().await? else { break };
        page = next;
    }
    drop(progress);
    match export {
        Export::Document(writer) => {
            writer.finish().and_then(Destination::commit).map_err(failed)?;
        }
        Export::Flat(writer) => {
            if let Some((key, name)) = &writer.first_renamed {
                context.note(format_args!(
                    "names were converted to variables, such as {key} to {name}"
                ));
            }
            Destination::commit(writer.finish()).map_err(failed)?;
        }
        Export::Files(writer) => {
            delete_outdated(context, &writer.outdated().map_err(failed)?, &args)?;
            writer.commit().map_err(failed)?;
        }
    }
    if leased > 0 {
        context.note(format_args!("keys whose lease or TTL is not exported: {leased}"));
    }
    if let (Some(target), true) = (target, context.output.is_human_readable) {
        let noun = if count == 1 { "key" } else { "keys" };
        context.note(format_args!("wrote {count} {noun} to {}", target.display()));
    }
    Ok(())
}

/// Deletes or reports files whose keys no longer exist.
fn delete_outdated(
    context: &Context,
    outdated: &[PathBuf],
    args: &ExportArgs,
) -> Result<(), CommandError> {
    let Some(first) = outdated.first() else {
        return Ok(());
    };
    let others = match outdated.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    if !args.prune {
        let what = format!("{}{others}", first.display());
        context
            .note(format_args!("files without a matching key: {what}; use --prune to delete them"));
        return Ok(());
    }
    if !args.yes && !context.confirm(&format!("Delete {}{others}?", first.display()))? {
        return Err(CommandError::failure("aborted; nothing was written"));
    }
    for path in outdated {
        let deleted = if path.is_dir() && !path.is_symlink() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
        deleted.map_err(|error| CommandError::io(path.display(), &error))?;
    }
    Ok(())
}

enum Export {
    Document(DocumentWriter<BufWriter<Destination>>),
    Flat(FlatWriter<BufWriter<Destination>>),
    Files(FilesWriter),
}

impl Export {
    fn create(target: Option<&Path>, format: DocumentFormat) -> io::Result<Export> {
        let output = match target {
            Some(target) if format == DocumentFormat::Files => {
                return FilesWriter::create(target).map(Export::Files);
            }
            None => Destination::Stdout(io::stdout()),
            Some(target) if is_stream(target) => Destination::Device(open_stream(target)?),
            Some(target) => Destination::New(AtomicFile::create(target, 0o666)?),
        };
        let output = BufWriter::new(output);
        let syntax = match format {
            DocumentFormat::Env | DocumentFormat::Properties => {
                return Ok(Export::Flat(FlatWriter::new(output, format)));
            }
            DocumentFormat::Json => Syntax::Json,
            DocumentFormat::Toml => Syntax::Toml,
            DocumentFormat::Yaml | DocumentFormat::Files => Syntax::Yaml,
        };
        Ok(Export::Document(DocumentWriter::new(output, syntax)))
    }

    fn add(&mut self, name: &[u8], value: &[u8]) -> io::Result<()> {
        match self {
            Export::Document(writer) => writer.add(name, value),
            Export::Flat(writer) => writer.add(name, value),
            Export::Files(writer) => writer.add(name, value),
        }
    }
}

/// The destination of a document.
enum Destination {
    Stdout(Stdout),
    Device(File),
    New(AtomicFile),
}

impl Destination {
    fn commit(output: BufWriter<Destination>) -> io::Result<()> {
        match output.into_inner().map_err(io::IntoInnerError::into_error)? {
            Destination::Stdout(mut stdout) => stdout.flush(),
            Destination::Device(_) => Ok(()),
            Destination::New(file) => file.commit(),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Destination::Stdout(stdout) => stdout.write(bytes),
            Destination::Device(file) => file.write(bytes),
            Destination::New(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Destination::Stdout(stdout) => stdout.flush(),
            Destination::Device(file) => file.flush(),
            Destination::New(file) => file.flush(),
        }
    }
}
