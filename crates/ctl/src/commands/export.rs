//! `callboard export`: writes the keys in a folder to a file.

use std::{
    ffi::OsString,
    fs,
    io::{self, BufWriter, Seek as _, Write},
    mem,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::arguments::{parse_option_number, to_bytes},
    output::shown,
    progress::Progress,
    rpc::api::etcdserverpb::RangeRequest,
    settings::Format,
    system::{
        atomic_file::{AtomicFile, Mode, is_stream, open_stream},
        signals::before_termination,
    },
};
use tempfile::SpooledTempFile;

use super::file_mode::ModeArgs;
use crate::{
    documents::{
        DocumentFormat,
        files::FilesWriter,
        flat_writer::FlatWriter,
        markers,
        writer::{DocumentWriter, Syntax},
    },
    keys::{
        folders::{folder_prefix, missing, range_of},
        lifetime::{Lifetime, Lifetimes},
        range::Pages,
    },
};

/// How much of a document for a stream is kept in memory. A larger one goes to a temporary file.
const SPOOL_MEMORY_BYTES_MAX: usize = 64 << 20;

/// Export a folder to a file or directory
///
/// Names are relative to FOLDER. In YAML, JSON and TOML, each subfolder is a map. `callboard import`
/// and `callboard apply` read the result. The keys of locks and elections are omitted. If other keys
/// expire, the command needs --skip-expiring or --permanent.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard export /app/ app.yaml
  callboard export /app/ | less
  callboard export /app/ config/ --prune    # one file per key")]
pub struct ExportArgs {
    /// The folder; "" for all keys
    folder: OsString,
    /// A .yaml, .json, .toml, .env or .properties file, or a directory [default: YAML on standard output]
    target: Option<PathBuf>,
    /// The format, if it cannot be inferred from the target's name
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<DocumentFormat>,
    /// Delete the files in the target directory that have no matching key, instead of failing
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    mode: ModeArgs,
    /// Omit all keys that expire. `import` and `apply` would recreate them as permanent keys
    #[arg(long)]
    skip_expiring: bool,
    /// Export the keys that expire like permanent ones
    #[arg(long, conflicts_with = "skip_expiring")]
    permanent: bool,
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
    if target.is_none_or(is_stream) {
        args.mode.reject_for_stream()?;
    }
    let mode = args.mode.mode(&context.global);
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
    let revision = if args.rev > 0 { args.rev } else { page.header.map_or(0, |it| it.revision) };
    let lifetimes =
        Lifetimes::read(context, RangeRequest { revision, ..range_of(&folder) }).await?;
    let progress = Progress::counting(context, page.count as u64, "Exporting");
    let temporary = TemporaryPath::default();
    if target.is_some_and(|target| !is_stream(target)) {
        temporary.remove_on_signal().map_err(failed)?;
    }
    let mut export = Export::create(target, format, mode, &mut temporary.lock()).map_err(failed)?;
    let (mut count, mut skipped) = (0_u64, 0);
    loop {
        for key_value in &page.kvs {
            let lifetime = lifetimes.of(&key_value.key, key_value.lease);
            if lifetime == Lifetime::Lock || (lifetime.expires() && args.skip_expiring) {
                skipped += 1;
                continue;
            }
            if lifetime.expires() && !args.permanent {
                let key = shown(&key_value.key);
                return Err(CommandError::failure(format!(
                    "{key} expires, but `import` and `apply` would recreate it as a permanent key"
                ))
                .with_hint("--skip-expiring omits such keys, and --permanent includes them"));
            }
            count += 1;
            let _in_use = temporary.lock();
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
    if skipped > 0 && !args.skip_expiring {
        context.note(format_args!("skipping keys of locks and elections: {skipped}"));
    }
    let in_use = temporary.lock();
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
            let outdated = writer.outdated().map_err(failed)?;
            // A signal must be able to end the prompt.
            drop(in_use);
            delete_outdated(context, &outdated, &args)?;
            let _in_use = temporary.lock();
            writer.commit().map_err(failed)?;
        }
    }
    if let (Some(target), true) = (target, context.output.is_human_readable) {
        let noun = if count == 1 { "key" } else { "keys" };
        context.note(format_args!("wrote {count} {noun} to {}", target.display()));
    }
    Ok(())
}

/// Deletes the files that have no matching key. Fails without `--prune`, because `import` and `apply`
/// would make keys of them.
fn delete_outdated(
    context: &Context,
    outdated: &[PathBuf],
    args: &ExportArgs,
) -> Result<(), CommandError> {
    let (directories, files): (Vec<_>, Vec<_>) =
        outdated.iter().partition(|path| path.is_dir() && !path.is_symlink());
    let Some(first) = files.first() else {
        return Ok(());
    };
    let others = match files.len() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    if !args.prune {
        let message = format!("files without a matching key: {}{others}", first.display());
        return Err(
            CommandError::failure(message).with_hint("nothing was written; --prune deletes them")
        );
    }
    if !args.yes && !context.confirm(&format!("Delete {}{others}?", first.display()))? {
        return Err(CommandError::failure("aborted; nothing was written"));
    }
    for path in files {
        fs::remove_file(path).map_err(|error| CommandError::io(path.display(), &error))?;
    }
    for path in directories {
        _ = fs::remove_dir(path); // it stays if it has hidden files
    }
    Ok(())
}

/// The file or directory that holds an incomplete export.
#[derive(Clone, Default)]
struct TemporaryPath(Arc<Mutex<Option<PathBuf>>>);

impl TemporaryPath {
    /// Delays the removal, so that a partly removed directory is never taken for the export.
    fn lock(&self) -> MutexGuard<'_, Option<PathBuf>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remove_on_signal(&self) -> io::Result<()> {
        let temporary = self.clone();
        before_termination(move || {
            let guard = temporary.lock();
            if let Some(path) = &*guard {
                _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
            }
            // The export must not continue until the process has ended.
            mem::forget(guard);
        })
    }
}

enum Export {
    Document(DocumentWriter<BufWriter<Destination>>),
    Flat(FlatWriter<BufWriter<Destination>>),
    Files(FilesWriter),
}

impl Export {
    /// Opens the destination, and stores the path of any temporary file or directory.
    fn create(
        target: Option<&Path>,
        format: DocumentFormat,
        mode: Mode,
        temporary: &mut Option<PathBuf>,
    ) -> io::Result<Export> {
        let output = match target {
            Some(target) if format == DocumentFormat::Files => {
                let writer = FilesWriter::create(target, mode)?;
                *temporary = Some(writer.staging_path().to_owned());
                return Ok(Export::Files(writer));
            }
            None => Destination::stream(io::stdout(), format)?,
            Some(target) if is_stream(target) => Destination::stream(open_stream(target)?, format)?,
            Some(target) => {
                let file = AtomicFile::with_mode(target, mode)?;
                *temporary = Some(file.path().to_owned());
                Destination::New(file)
            }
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

/// The destination of a document, which gets nothing until the document is complete.
///
/// The command can still be killed while it writes to a stream, so a document for a stream is
/// enclosed in [`markers`]. JSON has no comments, but is invalid if it is cut off.
enum Destination {
    Stream { spool: SpooledTempFile, stream: Box<dyn Write>, has_markers: bool },
    New(AtomicFile),
}

impl Destination {
    fn stream(stream: impl Write + 'static, format: DocumentFormat) -> io::Result<Destination> {
        let mut spool = SpooledTempFile::new(SPOOL_MEMORY_BYTES_MAX);
        let has_markers = format != DocumentFormat::Json;
        if has_markers {
            writeln!(spool, "{}", markers::OPENING)?;
        }
        Ok(Destination::Stream { spool, stream: Box::new(stream), has_markers })
    }

    fn commit(output: BufWriter<Destination>) -> io::Result<()> {
        match output.into_inner().map_err(io::IntoInnerError::into_error)? {
            Destination::Stream { mut spool, mut stream, has_markers } => {
                spool.rewind()?;
                io::copy(&mut spool, &mut stream)?;
                if has_markers {
                    writeln!(stream, "{}", markers::CLOSING)?;
                }
                stream.flush()
            }
            Destination::New(file) => file.commit(),
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Destination::Stream { spool, .. } => spool.write(bytes).map_err(|error| {
                io::Error::other(format!("cannot hold the export in TMPDIR: {error}"))
            }),
            Destination::New(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Destination::Stream { .. } => Ok(()),
            Destination::New(file) => file.flush(),
        }
    }
}
