//! `callboard snapshot`: saves a snapshot, shows its status or restores it to a data directory.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io::{self, IsTerminal as _, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus, go_cause},
    input::arguments::{exactly, is_serializable},
    local_data::{RestoreRequest, SnapshotStatus},
    output::{Report, Table, Text},
    rpc::{api::etcdserverpb::SnapshotRequest, client::Client},
    system::atomic_file,
};
use callboard_common::sizes::format_size;
use clap::Subcommand;
use futures_util::stream;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::cluster::snapshot_source;

/// Save, inspect and restore snapshots
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard snapshot save backup.db
  callboard snapshot save - | gzip > backup.db.gz
  callboard snapshot save rescue.db --consistency=s --endpoints 10.0.0.1:2379
  callboard snapshot status backup.db --write-out=table
  callboard snapshot restore backup.db --data-dir /var/lib/callboard")]
pub struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save a snapshot of a member that is current
    #[command(override_usage = "callboard snapshot save [OPTIONS] <FILE>")]
    Save(SaveArgs),
    /// Show information about a snapshot file
    #[command(override_usage = "callboard snapshot status [OPTIONS] <FILE>")]
    Status {
        /// The snapshot file
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Restore a snapshot into a data directory for a new cluster
    #[command(override_usage = "callboard snapshot restore [OPTIONS] <FILE>")]
    Restore(RestoreArgs),
}

#[derive(clap::Args, Debug)]
struct SaveArgs {
    /// The file or pipe to write, or - for standard output
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Linearizable (l) saves every acknowledged write, and needs a quorum. Serializable (s) saves
    /// the own copy of one endpoint, which may be stale [default: l; as etcdctl: s]
    #[arg(long, value_name = "l|s")]
    consistency: Option<String>,
    /// Save the data of a member that has a CORRUPT alarm, for analysis. Implies --consistency=s
    #[arg(long)]
    allow_corrupt: bool,
}

#[derive(clap::Args, Debug)]
struct RestoreArgs {
    /// A file written by `snapshot save`, or a copy of etcd's member/snap/db
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The new data directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<OsString>,
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<OsString>,
    /// The name of the member
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster. Each restores the same file
    #[arg(long, value_name = "NAME=URL,…", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// The cluster token. Member IDs are derived from it and the snapshot
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// The peer URLs of the member
    #[arg(
        long,
        value_name = "URLS",
        value_delimiter = ',',
        default_value = "http://localhost:2380"
    )]
    initial_advertise_peer_urls: Vec<String>,
    /// Accept a file without a checksum
    #[arg(long)]
    skip_hash_check: bool,
    /// Increase the revision by N and compact the history. 0 keeps both. Several members need the
    /// same N [default: up to a floor that follows from the clock; for etcd's data, and as etcdctl
    /// or etcdutl: 0]
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Compact up to the new revision, so that existing watches fail instead of missing changes.
    /// Implied by --bump-revision, except as etcdctl or etcdutl
    #[arg(long)]
    mark_compacted: bool,
    /// Accepted for compatibility. It tunes etcd's database, which Callboard does not use
    #[arg(long = "initial-memory-map-size", value_name = "BYTES", hide = true)]
    _initial_memory_map_size: Option<u64>,
}

pub async fn run(context: &Context, args: SnapshotArgs) -> Result<(), CommandError> {
    match args.command {
        SnapshotCommand::Save(args) => {
            let [file] = exactly(args.files, "snapshot save expects one argument")?;
            let is_own_copy = match &args.consistency {
                Some(consistency) => is_serializable(consistency)?,
                // With etcd's tool, the same command rescues a member that has no quorum.
                None => args.allow_corrupt || context.global.is_etcdctl,
            };
            if args.allow_corrupt && !is_own_copy {
                return Err(CommandError::arguments("--allow-corrupt requires --consistency=s"));
            }
            let client = context.client().await?;
            let saved = if is_own_copy {
                save_own_copy(context, client, &file, args.allow_corrupt).await
            } else {
                save_current(context, client, &file).await
            };
            saved.map_err(|error| error.with_etcdctl_status(ExitStatus::Interrupted))
        }
        SnapshotCommand::Status { files } => {
            let [file] = exactly(files, "snapshot status requires exactly one argument")?;
            check_exists("stat", &file)?;
            let status = context.local_data.snapshot_status(&file)?;
            context.print(&StatusReport(status))
        }
        SnapshotCommand::Restore(args) => restore(context, args),
    }
}

/// Fails with etcdutl's message if a file does not exist.
fn check_exists(operation: &str, path: &Path) -> Result<(), CommandError> {
    let Err(error) = fs::metadata(path) else { return Ok(()) };
    if path == Path::new("-") {
        return Ok(()); // the reader explains that it needs a file
    }
    let message = format!("{operation} {}: {}", path.display(), go_cause(&error));
    let explanation = Some(format!("cannot open {}: {error}", path.display()));
    Err(CommandError { explanation, ..CommandError::failure(message) })
}

/// Saves a snapshot with every write that was acknowledged before the command began.
async fn save_current(context: &Context, client: &Client, path: &Path) -> Result<(), CommandError> {
    let member = snapshot_source::current_member(client, context.global.command_timeout()).await?;
    if client.endpoints().len() > 1 {
        context.note(format_args!("saving a snapshot of {}", member.current_endpoint()));
    }
    save(context, &member, path).await
}

/// Saves whatever the only endpoint has.
async fn save_own_copy(
    context: &Context,
    client: &Client,
    path: &Path,
    allows_corrupt: bool,
) -> Result<(), CommandError> {
    if client.endpoints().len() > 1 {
        let endpoints = client.endpoints().join(" ");
        let message =
            format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(CommandError::arguments(message)
            .with_hint("choose the member whose copy to save with --endpoints"));
    }
    if !allows_corrupt && !context.global.is_etcdctl {
        snapshot_source::reject_corrupt(client, context.global.command_timeout()).await?;
    }
    save(context, client, path).await
}

/// Downloads a snapshot from the client's only endpoint to a file, a pipe or standard output.
async fn save(context: &Context, client: &Client, path: &Path) -> Result<(), CommandError> {
    let stream = open_stream(path).map_err(|error| CommandError::io(path.display(), &error))?;
    let is_file = stream.is_none();
    match stream {
        Some(stream) if stream.is_terminal() => {
            return Err(CommandError::arguments("cannot write a snapshot to a terminal"));
        }
        Some(mut stream) => download(context, client, &mut stream, path).await?,
        None => save_file(context, client, path).await?,
    }
    if is_file {
        context.output.write(format!("Snapshot saved at {}\n", path.display()).as_bytes())?;
    }
    Ok(())
}

/// Opens standard output, a pipe or a device. Returns `None` for a path that can be replaced.
fn open_stream(path: &Path) -> io::Result<Option<File>> {
    let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let identity = |file: &fs::Metadata| (file.dev(), file.ino());
    match fs::metadata(path) {
        _ if path == Path::new("-") => Ok(Some(stdout)),
        // For example, `/dev/stdout` when that is redirected to a file.
        Ok(file) if identity(&file) == identity(&stdout.metadata()?) => Ok(Some(stdout)),
        _ if atomic_file::is_stream(path) => atomic_file::open_stream(path).map(Some),
        _ => Ok(None),
    }
}

/// Writes a snapshot to `file`, which has the name `path`, and syncs it if it is a regular file.
async fn download(
    context: &Context,
    client: &Client,
    file: &mut File,
    path: &Path,
) -> Result<(), CommandError> {
    let failed = |error: io::Error| CommandError::io(path.display(), &error);
    let endpoint = client.current_endpoint();
    client.wait_for_endpoint(context.global.command_timeout()).await?;
    let mut responses = client.stream_from(endpoint, stream::iter([SnapshotRequest {}])).await?;
    let progress = progress_bar();
    let mut written = 0;
    while let Some(response) =
        responses.message().await.map_err(|status| client.failed(endpoint, &status))?
    {
        file.write_all(&response.blob).map_err(failed)?;
        written += response.blob.len() as u64;
        progress.set_length(written + response.remaining_bytes);
        progress.set_position(written);
    }
    progress.finish_and_clear();
    if file.metadata().map_err(failed)?.is_file() {
        file.sync_all().map_err(failed)?;
    }
    Ok(())
}

/// Saves a snapshot in a file, which gets its final name once it is completely on disk.
async fn save_file(context: &Context, client: &Client, path: &Path) -> Result<(), CommandError> {
    let mut partial = path.as_os_str().to_owned();
    partial.push(".part");
    let partial = PathBuf::from(partial);
    let failed = |error: io::Error| CommandError::io(partial.display(), &error);
    let mut file = OpenOptions::new();
    let file = file.create(true).truncate(true).write(true).mode(0o600).open(&partial);
    let mut file = file.map_err(|error| {
        let (name, cause) = (partial.display(), go_cause(&error));
        let message = format!("could not open {name} (open {name}: {cause})");
        let error = failed(error);
        CommandError { explanation: Some(error.message), message, ..error }
    })?;
    let result = download(context, client, &mut file, &partial).await.and_then(|()| {
        fs::rename(&partial, path).map_err(|error| CommandError::io(path.display(), &error))
    });
    if let Err(error) = result {
        _ = fs::remove_file(&partial);
        return Err(error);
    }
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = File::open(folder.unwrap_or(Path::new(".")));
    folder
        .and_then(|folder| folder.sync_all())
        .map_err(|error| CommandError::io(path.display(), &error))
}

fn progress_bar() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let progress = ProgressBar::new(0);
    let style =
        ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
    progress.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    progress.enable_steady_tick(Duration::from_millis(200));
    progress
}

fn restore(context: &Context, args: RestoreArgs) -> Result<(), CommandError> {
    let [file] = exactly(args.files, "snapshot restore requires exactly one argument")?;
    let is_etcdctl = context.global.is_etcdctl;
    let bump_revision = args.bump_revision.or(is_etcdctl.then_some(0));
    let is_bumped = bump_revision.is_some_and(|by| by > 0);
    if is_bumped != args.mark_compacted && (args.mark_compacted || is_etcdctl) {
        // etcdutl's message, which uses an older name for the flag.
        let message = "--mark-compacted required if --revision-bump > 0";
        return Err(CommandError::arguments(message)
            .with_hint("omit --mark-compacted, or pass a --bump-revision above 0"));
    }
    check_exists("open", &file)?;
    // Scripts pass unset variables as empty strings.
    let directory =
        |name: Option<OsString>| name.filter(|name| !name.is_empty()).map(PathBuf::from);
    let data_dir = directory(args.data_dir).unwrap_or_else(|| format!("{}.etcd", args.name).into());
    let request = RestoreRequest {
        file,
        data_dir,
        wal_dir: directory(args.wal_dir),
        name: args.name,
        initial_cluster: args.initial_cluster,
        initial_cluster_token: args.initial_cluster_token,
        initial_advertise_peer_urls: args.initial_advertise_peer_urls,
        skip_hash_check: args.skip_hash_check,
        bump_revision,
    };
    let summary = context.local_data.restore(&request)?;
    // etcdctl logs to standard error and prints nothing to standard output.
    _ = writeln!(io::stderr(), "{summary}");
    Ok(())
}

/// A snapshot's status in etcd's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusJson {
    hash: u32,
    revision: u64,
    total_key: u64,
    total_size: u64,
}

/// The result of `snapshot status`.
struct StatusReport(SnapshotStatus);

impl StatusReport {
    fn cells(&self) -> [String; 4] {
        [
            format!("{:x}", self.0.hash),
            self.0.revision.to_string(),
            self.0.total_keys.to_string(),
            format_size(self.0.total_size),
        ]
    }
}

impl Report for StatusReport {
    fn simple(&self, text: &mut Text) {
        let cells = self.cells();
        text.data_line(cells.join(", ").as_bytes());
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        text.field("Hash", self.0.hash);
        text.field("Revision", self.0.revision);
        text.field("Keys", self.0.total_keys);
        text.field("Size", self.0.total_size);
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let headings = ["hash", "revision", "total keys", "total size"];
        let headings = headings.map(str::to_owned).to_vec();
        Some(Table { headings, rows: vec![self.cells().to_vec()] })
    }

    fn json(&self) -> Option<String> {
        callboard_client::output::to_json(&StatusJson {
            hash: self.0.hash,
            revision: self.0.revision,
            total_key: self.0.total_keys,
            total_size: self.0.total_size,
        })
    }
}
