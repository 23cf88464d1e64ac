//! `callboard backup`: lists, verifies and restores what members store with `--backup-to`.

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
            restore::{restore, verify_full_backup},
        },
        disk::{Disk, RealDisk},
        etcd_db::ImportedDatabase,
        mvcc::{State, auth::KeySpan},
    },
    types::{ClusterId, MemberId, Revision, UnixNanos},
};

pub(super) fn command() -> Command {
    let from = Arg::new("from")
        .long("from")
        .value_name("PLACE")
        .help("The folder or s3://BUCKET/PREFIX of the backup [default: $CALLBOARD_BACKUP_TO]");
    let key = Arg::new("key-file")
        .long("key-file")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help("The key, if the backup is encrypted [default: $CALLBOARD_BACKUP_KEY_FILE]");
    let cluster = Arg::new("cluster")
        .long("cluster")
        .value_name("ID")
        .value_parser(|text: &str| u64::from_str_radix(text, 16).map(ClusterId))
        .help("The id of the cluster, if the place has backups of several");
    let moments = [
        Arg::new("time")
            .long("time")
            .value_name("TIME")
            .conflicts_with_all(["revision", "to"])
            .help("A time like 14:30, 2026-01-31T14:30:00Z or 10m (before now) [default: the newest moment]"),
        Arg::new("revision")
            .long("revision")
            .value_name("N")
            .value_parser(value_parser!(u64).range(1..))
            .conflicts_with("to")
            .help("A revision"),
        Arg::new("to").long("to").value_name("MOMENT").help("A time or a revision"),
    ];
    // The client has this command: see `run_with`.
    let now = Command::new("now").about("Store a full copy now").after_help(
        "It takes the options of all client commands: `callboard help status` lists them",
    );
    let list = Command::new("list")
        .about("List the moments that can be restored")
        .arg(from.clone())
        .arg(key.clone())
        .arg(cluster.clone());
    let verify = Command::new("verify")
        .about("Restore the newest moment, or another, and compare it with what the cluster had")
        .arg(from.clone())
        .arg(key.clone())
        .arg(cluster.clone())
        .args(moments.clone())
        .arg(Arg::new("copy").long("copy").value_name("FILE").hide(true));
    let restore = Command::new("restore")
        .about("Create a data directory with the state of a moment, or put back one folder of keys")
        .after_help(
            "Examples:\n  callboard backup restore --from /mnt/backup --time 14:30 --data-dir /var/lib/callboard\n  \
             callboard backup restore --from /mnt/backup --time 10m --only /app/",
        )
        .arg(from)
        .arg(key)
        .arg(cluster)
        .args(moments)
        .arg(
            Arg::new("data-dir")
                .long("data-dir")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .help("The new data directory. The member is the first of a new cluster"),
        )
        .args(cluster_args())
        .arg(
            Arg::new("only")
                .long("only")
                .value_name("FOLDER")
                .conflicts_with("data-dir")
                .help("Show how the folder differs in the running cluster, and write the earlier keys"),
        )
        .arg(
            Arg::new("client")
                .value_name("CLIENT OPTIONS")
                .action(ArgAction::Append)
                .last(true)
                .requires("only")
                .help("For the running cluster: -- --endpoints … --user … --yes"),
        );
    Command::new("backup")
        .about("List, verify and restore the backup that members make with --backup-to")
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
        streams.print_error("backup: restore needs --data-dir DIR or --only FOLDER");
        return ExitStatus::Usage.code();
    }
    let result = Backup::open(args, &environment).and_then(|mut backup| {
        match name {
            "list" => Ok(backup.list()),
            "verify" => backup.verify(args),
            _ => match args.get_one::<String>("only") {
                Some(folder) => return backup.restore_folder(args, folder, &environment),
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

/// The backup that a command line names.
struct Backup {
    target: Box<dyn BackupTarget>,
    catalogs: BTreeMap<ClusterId, Catalog>,
    cluster: Option<ClusterId>,
    disk: Arc<dyn Disk>,
}

impl Backup {
    fn open(args: &ArgMatches, environment: &[(OsString, OsString)]) -> Result<Backup, String> {
        let variable = |name: &str| {
            let found = environment.iter().find(|(other, _)| other == name);
            found.map(|(_, value)| value.to_string_lossy().into_owned())
        };
        let place = args.get_one::<String>("from").cloned();
        let place = place.or_else(|| variable("CALLBOARD_BACKUP_TO"));
        let place = place.or_else(|| variable("ETCD_BACKUP_TO")).filter(|place| !place.is_empty());
        let place = place.ok_or("where is the backup? Name it with --from PLACE")?;
        let key = args.get_one::<PathBuf>("key-file").cloned();
        let key = key.or_else(|| variable("CALLBOARD_BACKUP_KEY_FILE").map(PathBuf::from));
        let key = key.or_else(|| variable("ETCD_BACKUP_KEY_FILE").map(PathBuf::from));
        let key = key.filter(|path| !path.as_os_str().is_empty()).map(|path| {
            BackupKey::read(&path).map_err(|error| format!("{}: {error}", path.display()))
        });
        let target = backup_target::open(&place, key.transpose()?, MemberId(0));
        let target = target.map_err(|error| error.to_string())?;
        let mut backup = Backup {
            target,
            catalogs: BTreeMap::new(),
            cluster: args.get_one("cluster").copied(),
            disk: Arc::new(RealDisk),
        };
        let names = backup.target.list().map_err(|error| format!("{place}: {error}"))?;
        backup.catalogs = Catalog::by_cluster(names);
        if let Some(cluster) = backup.cluster {
            backup.catalogs.retain(|id, _| *id == cluster);
        }
        if backup.catalogs.is_empty() {
            let whose = backup.cluster.map(|id| format!(" of cluster {id:x}")).unwrap_or_default();
            return Err(format!("{place} has no backup{whose}"));
        }
        Ok(backup)
    }

    /// Returns the backup of the cluster that is meant.
    fn catalog(&self) -> Result<Catalog, String> {
        let mut catalogs = self.catalogs.iter();
        if let (Some((_, catalog)), None) = (catalogs.next(), catalogs.next()) {
            return Ok(catalog.clone());
        }
        let ids: Vec<_> = self.catalogs.keys().map(|id| format!("{id:x}")).collect();
        Err(BackupError::Ambiguous(ids.join(", ")).to_string())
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

    fn verify(&mut self, args: &ArgMatches) -> Result<String, String> {
        background::lower_priority(); // members start verifications by themselves
        let scratch = Scratch::create()?;
        let text = |error: BackupError| error.to_string();
        if let Some(copy) = args.get_one::<String>("copy") {
            let copy = FileName::parse(copy).ok_or("--copy is no name of a file")?;
            verify_full_backup(&mut *self.target, &copy, &self.disk, &scratch.0).map_err(text)?;
            return Ok(String::new());
        }
        let catalog = self.catalog()?;
        let moment = moment(args)?;
        let chain = catalog.find(moment).map_err(text)?.clone();
        verify_full_backup(&mut *self.target, &chain.full, &self.disk, &scratch.0).map_err(text)?;
        let restored = self.restore(&catalog, moment, &scratch)?;
        Ok(format!("{} can be restored\n", describe(&restored)))
    }

    fn restore(
        &mut self,
        catalog: &Catalog,
        moment: RestorePoint,
        scratch: &Scratch,
    ) -> Result<Restored, String> {
        let restored = restore(&mut *self.target, catalog, moment, &self.disk, &scratch.0);
        restored.map_err(|error| error.to_string())
    }

    fn restore_member(&mut self, args: &ArgMatches) -> Result<String, String> {
        let folder = args.get_one::<PathBuf>("data-dir").ok_or("--data-dir is missing")?;
        let (catalog, scratch) = (self.catalog()?, Scratch::create()?);
        let restored = self.restore(&catalog, moment(args)?, &scratch)?;
        let found = describe(&restored);
        let Restored { state, meta, .. } = restored;
        let loaded = ImportedDatabase { state, meta, is_from_etcd: false, notices: Vec::new() };
        let summary = restore_state(args, &self.disk, loaded, folder);
        let summary = summary.map_err(|error| error.to_string())?;
        Ok(format!("{found}\n{summary}"))
    }

    /// Writes the earlier keys of a folder into the running cluster, with `callboard apply`.
    fn restore_folder(
        &mut self,
        args: &ArgMatches,
        folder: &str,
        environment: &[(OsString, OsString)],
    ) -> Result<(String, u8), String> {
        let (catalog, scratch) = (self.catalog()?, Scratch::create()?);
        let restored = self.restore(&catalog, moment(args)?, &scratch)?;
        let folder = if folder.ends_with('/') { folder.to_owned() } else { format!("{folder}/") };
        let path = scratch.0.join("keys.json");
        let keys = write_document(&path, &restored.state, folder.as_bytes());
        let keys = keys.map_err(|error| format!("{}: {error}", path.display()))?;
        if keys == 0 {
            return Err(format!("{folder} has no keys in {}", describe(&restored)));
        }
        eprint_line(&describe(&restored));
        let client = args.get_many::<String>("client").into_iter().flatten().map(OsString::from);
        let mut command: Vec<OsString> = vec!["apply".into(), path.into(), folder.into()];
        command.push("--prune".into());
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

fn moment(args: &ArgMatches) -> Result<RestorePoint, String> {
    if let Some(revision) = args.get_one::<u64>("revision") {
        return Ok(RestorePoint::Revision(Revision(*revision)));
    }
    let flag = if args.contains_id("time") { "time" } else { "to" };
    let Some(text) = args.get_one::<String>(flag) else { return Ok(RestorePoint::Latest) };
    Ok(match RevisionOrTime::parse(text).map_err(|error| format!("--{flag}: {error}"))? {
        RevisionOrTime::Revision(_) if flag == "time" => {
            return Err(format!("--time: {text} is no time; for a revision use --revision"));
        }
        RevisionOrTime::Revision(revision) => RestorePoint::Revision(Revision(revision as u64)),
        RevisionOrTime::Time(time) => {
            RestorePoint::Time(UnixNanos(u64::try_from(time.as_nanosecond()).unwrap_or_default()))
        }
    })
}

fn describe(restored: &Restored) -> String {
    let state = &restored.state;
    let time = restored.last_change.map(|time| format!(" of {}", format_time(time)));
    let (time, size) = (time.unwrap_or_default(), format_size(state.live_bytes()));
    format!("revision {}{time}: {} keys, {size}", state.revision, state.key_count())
}

/// Writes the keys of a folder as a document for `callboard apply`. Returns their number.
fn write_document(path: &Path, state: &State, folder: &[u8]) -> std::io::Result<usize> {
    let mut file = std::io::BufWriter::new(create_private(path)?);
    let mut keys = 0;
    for record in state.keys_in(&KeySpan::of_prefix(folder)) {
        let name = BASE64_URL_SAFE_NO_PAD.encode(&record.key()[folder.len()..]);
        let value = STANDARD.encode(record.value());
        let comma = if keys == 0 { '{' } else { ',' };
        write!(file, "{comma}\n\"$base64:{name}\":{{\"$base64\":\"{value}\"}}")?;
        keys += 1;
    }
    file.write_all(if keys == 0 { b"{}\n" } else { b"\n}\n" })?;
    file.flush()?;
    Ok(keys)
}

#[allow(clippy::disallowed_methods, reason = "a temporary file, not one of a member")]
fn create_private(path: &Path) -> std::io::Result<fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// A folder for temporary files, which is removed at the end.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> Result<Scratch, String> {
        use std::os::unix::fs::DirBuilderExt as _;
        let name = format!("callboard-backup-{}-{}", std::process::id(), clock::wall_clock().0);
        let path = std::env::temp_dir().join(name);
        let created = fs::DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Scratch(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}
