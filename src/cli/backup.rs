//! `callboard backup`: lists, verifies and restores the backups written with `--backup-to`.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt::Write as _,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};
use callboard_common::sizes::format_size;
use callboard_ctl::{keys::revision_times::RevisionOrTime, settings::Program};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::{
    StdStreams,
    cert::in_one_line,
    local_data::StoredData,
    restore::{cluster_args, restore_state},
};
use crate::{
    actors::background,
    backup_target::{self, BackupKey},
    clock,
    config::ExitStatus,
    storage::{
        backup::{
            BackupError, BackupTarget, Catalog, FileName, RestorePoint, Restored,
            catalog::format_time,
            check_key,
            restore::{restore, verify_full_backup},
        },
        disk::{Disk, RealDisk},
        etcd_db::ImportedDatabase,
        mvcc::{State, auth::KeySpan, record::LeaseHolder, watch::is_below},
    },
    types::{ClusterId, MemberId, Revision, UnixNanos},
};

/// The reason that a `backup` command failed.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("no backup location specified; use --from LOCATION")]
    NoLocation,
    #[error("{0} has no backup")]
    NoBackup(String),
    #[error("{0} has no backup of cluster {1:x}")]
    NoBackupOfCluster(String, ClusterId),
    #[error("{0} has no keys to restore in {1}")]
    NoKeys(String, String),
    #[error("--{0}: {1}")]
    InvalidFlag(&'static str, String),
    #[error("{0}: {1}")]
    Io(String, std::io::Error),
    #[error(transparent)]
    Target(#[from] backup_target::TargetError),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    DataDir(Box<dyn std::error::Error>),
}

pub(super) fn command() -> Command {
    let from = Arg::new("from")
        .long("from")
        .value_name("LOCATION")
        .help("Backup directory or s3://BUCKET/PREFIX [default: $CALLBOARD_BACKUP_TO]");
    let key = Arg::new("key-file")
        .long("key-file")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help("Key file for an encrypted backup [default: $CALLBOARD_BACKUP_KEY_FILE]");
    let cluster = Arg::new("cluster")
        .long("cluster")
        .value_name("ID")
        .value_parser(|text: &str| u64::from_str_radix(text, 16).map(ClusterId))
        .help("Cluster ID, if the location holds backups of several clusters");
    let points = [
        Arg::new("time")
            .long("time")
            .value_name("TIME")
            .conflicts_with_all(["revision", "to"])
            .help("Time to restore, such as 14:30, 2026-01-31T14:30:00Z or 10m (ago) [default: latest]"),
        Arg::new("revision")
            .long("revision")
            .value_name("N")
            .value_parser(value_parser!(u64).range(1..))
            .conflicts_with("to")
            .help("Revision to restore"),
        Arg::new("to").long("to").value_name("POINT").help("Time or revision to restore"),
    ];
    // Implemented by the client; see `run_with`.
    let now = Command::new("now")
        .about("Take a full backup now")
        .after_help("Accepts the common client options; see `callboard help status`");
    let list = Command::new("list")
        .about("List the available restore points")
        .arg(from.clone())
        .arg(key.clone())
        .arg(cluster.clone());
    let verify = Command::new("verify")
        .about("Check that a restore point (by default the latest) can be restored")
        .arg(from.clone())
        .arg(key.clone())
        .arg(cluster.clone())
        .args(points.clone())
        .arg(Arg::new("copy").long("copy").value_name("FILE").hide(true))
        .arg(
            Arg::new("scratch-dir")
                .long("scratch-dir")
                .value_parser(value_parser!(PathBuf))
                .requires("copy")
                .hide(true),
        );
    let restore = Command::new("restore")
        .about("Restore to a new data directory, or restore one prefix into a running cluster")
        .after_help(
            "Examples:\n  callboard backup restore --from /mnt/backup --time 14:30 --data-dir /var/lib/callboard\n  \
             callboard backup restore --from /mnt/backup --time 10m --only /app/",
        )
        .arg(from)
        .arg(key)
        .arg(cluster)
        .args(points)
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("Data directory to create for the first member of a new cluster"),
        )
        .args(cluster_args())
        .arg(
            Arg::new("only")
                .long("only")
                .value_name("PREFIX")
                .conflicts_with("data-dir")
                .help("Restore only this prefix into the running cluster, skipping keys with a lease or TTL"),
        )
        .arg(
            Arg::new("client")
                .value_name("CLIENT OPTIONS")
                .action(ArgAction::Append)
                .last(true)
                .requires("only")
                .help("Client options for --only: -- --endpoints … --user … --yes"),
        );
    Command::new("backup")
        .about("List, verify and restore backups written with --backup-to")
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .subcommands([now, list, verify, restore])
}

pub(super) fn run(
    args: impl IntoIterator<Item = OsString>,
    environment: Vec<(OsString, OsString)>,
    streams: &mut StdStreams<'_>,
) -> u8 {
    let matches = match command().no_binary_name(true).try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            streams.print_error(format_args!("backup: {}", in_one_line(&error)));
            return ExitStatus::Usage.code();
        }
        Err(help) => {
            streams.print(&help.to_string());
            return 0;
        }
    };
    let Some((name, args)) = matches.subcommand() else { return ExitStatus::Usage.code() };
    if name == "restore" && !args.contains_id("data-dir") && !args.contains_id("only") {
        streams.print_error("backup: restore requires --data-dir DIR or --only PREFIX");
        return ExitStatus::Usage.code();
    }
    let result = Backup::open(args, &environment).and_then(|mut backup| {
        match name {
            "list" => backup.check_key().map(|()| backup.list()),
            "verify" => backup.verify(args),
            _ => match args.get_one::<String>("only") {
                Some(prefix) => return backup.restore_prefix(args, prefix, &environment),
                None => backup.restore_member(args),
            },
        }
        .map(|text| (text, 0))
    });
    match result {
        Ok((text, status)) => {
            streams.print(&text);
            status
        }
        Err(error) => {
            streams.print_error(error);
            ExitStatus::Failure.code()
        }
    }
}

/// The backup selected on the command line.
struct Backup {
    target: Box<dyn BackupTarget>,
    has_key: bool,
    catalogs: BTreeMap<ClusterId, Catalog>,
    cluster: Option<ClusterId>,
    disk: Arc<dyn Disk>,
}

impl Backup {
    fn open(
        args: &ArgMatches,
        environment: &[(OsString, OsString)],
    ) -> Result<Backup, CommandError> {
        let variable = |name: &str| {
            let found = environment.iter().find(|(other, _)| other == name);
            found.map(|(_, value)| value.to_string_lossy().into_owned())
        };
        let location = args.get_one::<String>("from").cloned();
        let location = location.or_else(|| variable("CALLBOARD_BACKUP_TO"));
        let location =
            location.or_else(|| variable("ETCD_BACKUP_TO")).filter(|location| !location.is_empty());
        let location = location.ok_or(CommandError::NoLocation)?;
        let key = args.get_one::<PathBuf>("key-file").cloned();
        let key = key.or_else(|| variable("CALLBOARD_BACKUP_KEY_FILE").map(PathBuf::from));
        let key = key.or_else(|| variable("ETCD_BACKUP_KEY_FILE").map(PathBuf::from));
        let key = key.filter(|path| !path.as_os_str().is_empty()).map(|path| {
            BackupKey::read(&path)
                .map_err(|error| CommandError::Io(path.display().to_string(), error))
        });
        let has_key = key.is_some();
        let target = backup_target::open(&location, key.transpose()?, MemberId(0));
        let target = target?;
        let mut backup = Backup {
            target,
            has_key,
            catalogs: BTreeMap::new(),
            cluster: args.get_one("cluster").copied(),
            disk: Arc::new(RealDisk),
        };
        let names =
            backup.target.list().map_err(|error| CommandError::Io(location.clone(), error))?;
        backup.catalogs = Catalog::by_cluster(names);
        if let Some(cluster) = backup.cluster {
            backup.catalogs.retain(|id, _| *id == cluster);
        }
        if backup.catalogs.is_empty() {
            return Err(match backup.cluster {
                Some(cluster) => CommandError::NoBackupOfCluster(location, cluster),
                None => CommandError::NoBackup(location),
            });
        }
        Ok(backup)
    }

    /// Returns the catalog of the selected cluster.
    fn catalog(&self) -> Result<Catalog, CommandError> {
        let mut catalogs = self.catalogs.iter();
        if let (Some((_, catalog)), None) = (catalogs.next(), catalogs.next()) {
            return Ok(catalog.clone());
        }
        let ids: Vec<_> = self.catalogs.keys().map(|id| format!("{id:x}")).collect();
        Err(BackupError::Ambiguous(ids.join(", ")).into())
    }

    /// Fails if a key was given that decrypts none of the full backups.
    fn check_key(&mut self) -> Result<(), CommandError> {
        let mut checked = Ok(());
        if self.has_key {
            for chain in self.catalogs.values().flat_map(|catalog| catalog.chains.iter().rev()) {
                checked = check_key(&mut *self.target, &chain.full);
                if checked.is_ok() {
                    break;
                }
            }
        }
        Ok(checked?)
    }

    fn list(&self) -> String {
        let mut text = String::new();
        for (cluster, catalog) in &self.catalogs {
            _ = writeln!(text, "cluster {cluster:x}");
            for chain in &catalog.chains {
                let (copy, end) = (&chain.full, chain.end());
                let (from, to) = (format_time(copy.time), format_time(end.time));
                _ = if copy == end {
                    writeln!(text, "  {from}  revision {}", copy.revision)
                } else {
                    writeln!(
                        text,
                        "  {from} to {to}  revisions {} to {}",
                        copy.revision, end.revision
                    )
                };
            }
        }
        text
    }

    fn verify(&mut self, args: &ArgMatches) -> Result<String, CommandError> {
        background::lower_priority(); // members run this command in the background
        if let Some(copy) = args.get_one::<String>("copy") {
            let copy = FileName::parse(copy).ok_or_else(|| {
                CommandError::InvalidFlag("copy", "not a backup file name".into())
            })?;
            let temporary;
            let scratch = if let Some(dir) = args.get_one::<PathBuf>("scratch-dir") {
                dir
            } else {
                temporary = Scratch::create()?;
                &temporary.0
            };
            verify_full_backup(&mut *self.target, &copy, &self.disk, scratch)?;
            return Ok(String::new());
        }
        let scratch = Scratch::create()?;
        let catalog = self.catalog()?;
        let point = point(args)?;
        let chain = catalog.find(point)?.clone();
        verify_full_backup(&mut *self.target, &chain.full, &self.disk, &scratch.0)?;
        let restored = self.restore(&catalog, point, &scratch)?;
        Ok(format!("{} can be restored\n", describe(&restored)))
    }

    fn restore(
        &mut self,
        catalog: &Catalog,
        point: RestorePoint,
        scratch: &Scratch,
    ) -> Result<Restored, CommandError> {
        let restored = restore(&mut *self.target, catalog, point, &self.disk, &scratch.0);
        Ok(restored?)
    }

    fn restore_member(&mut self, args: &ArgMatches) -> Result<String, CommandError> {
        let dir = args
            .get_one::<PathBuf>("data-dir")
            .ok_or_else(|| CommandError::InvalidFlag("data-dir", "required".into()))?;
        let (catalog, scratch) = (self.catalog()?, Scratch::create()?);
        let restored = self.restore(&catalog, point(args)?, &scratch)?;
        let found = describe(&restored);
        let Restored { state, meta, .. } = restored;
        let loaded = ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() };
        let summary = restore_state(args, &self.disk, loaded, dir);
        let summary = summary.map_err(|error| CommandError::DataDir(error.into()))?;
        Ok(format!("{found}\n{summary}"))
    }

    /// Restores the keys under a prefix into the running cluster, using `callboard apply`.
    fn restore_prefix(
        &mut self,
        args: &ArgMatches,
        prefix: &str,
        environment: &[(OsString, OsString)],
    ) -> Result<(String, u8), CommandError> {
        let (catalog, scratch) = (self.catalog()?, Scratch::create()?);
        let restored = self.restore(&catalog, point(args)?, &scratch)?;
        let prefix = if prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") };
        let path = scratch.0.join("keys.json");
        let keys = write_document(&path, &restored.state, prefix.as_bytes());
        let (keys, skipped) =
            keys.map_err(|error| CommandError::Io(path.display().to_string(), error))?;
        if skipped > 0 {
            eprint_line(&format!("skipping keys that had a lease or a TTL: {skipped}"));
        }
        if keys == 0 {
            return Err(CommandError::NoKeys(prefix, describe(&restored)));
        }
        eprint_line(&describe(&restored));
        let client = args.get_many::<String>("client").into_iter().flatten().map(OsString::from);
        let mut command: Vec<OsString> = vec!["apply".into(), path.into(), prefix.into()];
        command.extend(["--prune".into(), "--skip-leased".into()]);
        command.extend(client);
        let environment = environment.to_vec();
        let status = callboard_ctl::run(Program::Callboard, command, environment, &StoredData);
        Ok((String::new(), status))
    }
}

#[allow(clippy::print_stderr, reason = "the client command that follows prints there, too")]
fn eprint_line(text: &str) {
    _ = writeln!(std::io::stderr(), "{text}");
}

fn point(args: &ArgMatches) -> Result<RestorePoint, CommandError> {
    if let Some(revision) = args.get_one::<u64>("revision") {
        return Ok(RestorePoint::Revision(Revision(*revision)));
    }
    let flag = if args.contains_id("time") { "time" } else { "to" };
    let Some(text) = args.get_one::<String>(flag) else { return Ok(RestorePoint::Latest) };
    Ok(
        match RevisionOrTime::parse(text)
            .map_err(|error| CommandError::InvalidFlag(flag, error.to_string()))?
        {
            RevisionOrTime::Revision(_) if flag == "time" => {
                let reason = format!("{text} is not a time; for a revision use --revision");
                return Err(CommandError::InvalidFlag(flag, reason));
            }
            RevisionOrTime::Revision(revision) => RestorePoint::Revision(Revision(revision as u64)),
            RevisionOrTime::Time(time) => RestorePoint::Time(UnixNanos(
                u64::try_from(time.as_nanosecond()).unwrap_or_default(),
            )),
        },
    )
}

fn describe(restored: &Restored) -> String {
    let state = &restored.state;
    let time = restored.last_change.map(|time| format!(" of {}", format_time(time)));
    let (time, size) = (time.unwrap_or_default(), format_size(state.live_bytes()));
    format!("revision {}{time}: {} keys, {size}", state.revision, state.key_count())
}

/// Writes the keys under a prefix as a document for `callboard apply`. Keys with a lease or a TTL
/// are skipped, because they would become permanent. Returns the numbers written and skipped.
fn write_document(path: &Path, state: &State, prefix: &[u8]) -> std::io::Result<(usize, usize)> {
    let mut file = std::io::BufWriter::new(create_private(path)?);
    let (mut keys, mut skipped) = (0, 0);
    let expiring_dirs = state.leases().filter_map(|lease| match &lease.holder {
        LeaseHolder::Dir(path) => Some(path),
        _ => None,
    });
    let expiring_dirs: Vec<_> = expiring_dirs.collect();
    for record in state.keys_in(&KeySpan::of_prefix(prefix)) {
        if record.lease.0 != 0 || expiring_dirs.iter().any(|dir| is_below(dir, record.key())) {
            skipped += 1;
            continue;
        }
        let name = BASE64_URL_SAFE_NO_PAD.encode(&record.key()[prefix.len()..]);
        let value = STANDARD.encode(record.value());
        let comma = if keys == 0 { '{' } else { ',' };
        write!(file, "{comma}\n\"$base64:{name}\":{{\"$base64\":\"{value}\"}}")?;
        keys += 1;
    }
    file.write_all(if keys == 0 { b"{}\n" } else { b"\n}\n" })?;
    file.flush()?;
    Ok((keys, skipped))
}

#[allow(clippy::disallowed_methods, reason = "a temporary file, not one of a member")]
fn create_private(path: &Path) -> std::io::Result<fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// A temporary directory that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> Result<Scratch, CommandError> {
        use std::os::unix::fs::DirBuilderExt as _;
        let name = format!("callboard-backup-{}-{}", std::process::id(), clock::wall_clock().0);
        let path = std::env::temp_dir().join(name);
        let created = fs::DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|error| CommandError::Io(path.display().to_string(), error))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}
