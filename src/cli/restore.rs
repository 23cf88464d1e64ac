//! `callboard restore FILE DIR`: creates a data directory from a Callboard or etcd snapshot, or
//! from the data directory of an etcd member with a v2 store.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::{StdStreams, cert::in_one_line, snapshot_input};
use crate::clock;
use crate::config::{ExitStatus, Url};
use crate::storage::{
    disk::{Disk, RealDisk},
    etcd_db::ImportedDatabase,
    member_init::{self, IdSeed, MemberInitError, NewCluster, RestoredMember},
    mvcc::State,
};

const NAME: &str = "name";
const PEER_URLS: &str = "initial-advertise-peer-urls";
const TOKEN: &str = "initial-cluster-token";
const BUMP_REVISION: &str = "bump-revision";
const MARK_COMPACTED: &str = "mark-compacted";

pub(super) fn command() -> Command {
    let path = || value_parser!(PathBuf);
    Command::new("restore")
        .about("Restore a snapshot as the first member of a new cluster")
        .after_help(
            "The new cluster has the keys, revisions, leases, users and roles of the snapshot. The cluster and \
             the member get new IDs, so that they cannot be confused with the old ones. Add further members with \
             `callboard member add`.",
        )
        .disable_version_flag(true)
        .arg(Arg::new("FILE").required(true).value_parser(path()).help(
            "A .snap file, the output of `snapshot save` from Callboard or etcd, or a copy of etcd's \
             member/snap/db. For a v2 store, an etcd data directory or the output of `etcdctl backup`",
        ))
        .arg(
            Arg::new("DIR")
                .required(true)
                .value_parser(path())
                .help("New data directory, which must not contain a member's data"),
        )
        .args(cluster_args())
}

/// Returns the arguments that describe the restored member.
pub(super) fn cluster_args() -> Vec<Arg> {
    vec![
        super::wal_dir_arg(),
        Arg::new(NAME).long(NAME).value_name("NAME").help(
            "Member name [default: as in the snapshot; from etcd: default]",
        ),
        Arg::new(PEER_URLS)
            .long(PEER_URLS)
            .value_name("URLS")
            .value_parser(|text: &str| Url::parse_list(text))
            .help(
                "Member peer URLs [default: as in the snapshot; from etcd: http://localhost:2380]",
            ),
        Arg::new(TOKEN)
            .long(TOKEN)
            .value_name("TOKEN")
            .default_value("etcd-cluster")
            .help("Token that goes into the new IDs, which differ from the old ones in any case"),
        Arg::new(BUMP_REVISION)
                .long(BUMP_REVISION)
                .value_name("N")
                .value_parser(value_parser!(u64).range(1..))
                .requires(MARK_COMPACTED)
                .help(
                    "Increase the revision by N. Choose N greater than the number of changes since the snapshot, \
                     so that no revision is reused",
                ),
        Arg::new(MARK_COMPACTED)
                .long(MARK_COMPACTED)
                .action(ArgAction::SetTrue)
                .requires(BUMP_REVISION)
                .help(
                    "Compact everything up to the new revision, so that existing watches fail instead of \
                     silently missing changes",
                ),
    ]
}

pub(super) fn help() -> String {
    command().bin_name("callboard restore").render_help().to_string()
}

pub(super) fn run(args: impl IntoIterator<Item = OsString>, streams: &mut StdStreams<'_>) -> u8 {
    let matches = match command().no_binary_name(true).try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            streams.print_error(format_args!("restore: {}", in_one_line(&error)));
            return ExitStatus::Usage.code();
        }
        Err(_) => {
            streams.print(&help());
            return 0;
        }
    };
    let path = |name| matches.get_one::<PathBuf>(name);
    let (Some(file), Some(dir)) = (path("FILE"), path("DIR")) else {
        return ExitStatus::Usage.code();
    };
    if let Err(error) = snapshot_input::check(file) {
        streams.print_error(format_args!("{}: {error}", file.display()));
        return ExitStatus::Failure.code();
    }
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let loaded = member_init::load(&*disk, file, clock::wall_clock());
    let restored = loaded.and_then(|loaded| restore_alone(&matches, loaded, dir));
    match restored {
        Ok(summary) => {
            if let Ok(false) = member_init::has_checksum(&*disk, file) {
                streams.print_error(format_args!(
                    "warning: {} has no checksum, so corrupt values cannot be detected; this is \
                     expected for a copy of member/snap/db, but the output of `snapshot save` is \
                     then incomplete",
                    file.display()
                ));
            }
            streams.print(&summary);
            0
        }
        Err(error) => {
            streams.print_error(format_args!("{}: {error}", file.display()));
            ExitStatus::Failure.code()
        }
    }
}

/// Writes the data directory of the only member of a new cluster. Returns a summary for the user.
pub(super) fn restore_alone(
    matches: &ArgMatches,
    loaded: ImportedDatabase,
    dir: &Path,
) -> Result<String, MemberInitError> {
    let old = loaded.state.membership().member(loaded.meta.member_id);
    let name = matches.get_one::<String>(NAME).map(String::as_str);
    let name = name.unwrap_or(old.map_or("default", |old| &old.name)).to_owned();
    let peer_urls = match (matches.get_one::<Vec<Url>>(PEER_URLS), old) {
        (Some(urls), _) => urls.iter().map(Url::to_string).collect(),
        (None, Some(old)) => old.peer_urls.clone(),
        (None, None) => vec!["http://localhost:2380".to_owned()],
    };
    let notices = loaded.notice_lines();
    let source = if loaded.is_from_etcd { "etcd's data" } else { "a snapshot" };
    let seed = IdSeed::Time(clock::wall_clock());
    let restored = write(matches, loaded.state, vec![(name, peer_urls)], 0, seed, dir)?;
    Ok(notices + &summary(source, &restored))
}

/// Writes the data directory of the member at the position `own` in `members`.
pub(super) fn write(
    matches: &ArgMatches,
    state: State,
    members: Vec<(String, Vec<String>)>,
    own: usize,
    seed: IdSeed,
    dir: &Path,
) -> Result<RestoredMember, MemberInitError> {
    let token = matches.get_one::<String>(TOKEN).map_or("", String::as_str);
    let bump_revision = matches.get_one(BUMP_REVISION).copied();
    let wal_dir = matches.get_one::<PathBuf>("wal-dir").map(PathBuf::as_path);
    let cluster = NewCluster { members, own, token, seed, bump_revision };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    member_init::restore(&disk, state, cluster, dir, wal_dir)
}

/// Describes the restored data, and how to start the member.
fn summary(source: &str, RestoredMember { cluster, member, state }: &RestoredMember) -> String {
    let auth = state.auth();
    format!(
        "restored from {source}: revision {}, compacted {}, {} keys, {} leases, {} users, {} roles, \
         authentication {}\n\
         new cluster {cluster:x} with one member {:x}: name {}, peer URLs {}\n\
         start it with the same --name and --initial-advertise-peer-urls; to add other members, use `callboard member add`, \
         and start them with an empty data directory and --initial-cluster-state=existing\n",
        state.revision,
        state.compacted,
        state.key_count(),
        state.leases().count(),
        auth.users().len(),
        auth.roles().len(),
        if auth.enabled() { "on" } else { "off" },
        member.id,
        member.name,
        member.peer_urls.join(","),
    )
}
