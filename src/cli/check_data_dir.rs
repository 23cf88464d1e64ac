//! `callboard check-data-dir DIR`: verifies the data directory of a stopped member, or checks whether
//! that of etcd can be adopted.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use callboard_common::sizes::format_size;
use clap::{Arg, ArgMatches, Command, value_parser};

use super::{StdStreams, cert::in_one_line};
use crate::config::{self, Config, ConfigError, ExitStatus, env::Variables, flags};
use crate::node;
use crate::storage::{
    check,
    data_dir::{DataDir, DataDirError},
    disk::{Disk, RealDisk},
    etcd_dir::EtcdMember,
};

const QUOTA: &str = "quota-backend-bytes";

pub(super) fn command() -> Command {
    Command::new("check-data-dir")
        .about("Verify every record in a data directory without modifying it")
        .disable_version_flag(true)
        .arg(
            Arg::new("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Data directory of a stopped member. For one of etcd, checks whether --adopt-etcd-data would accept it"),
        )
        .arg(super::wal_dir_arg())
        .arg(Arg::new(QUOTA).long(QUOTA).value_name("BYTES").allow_negative_numbers(true).help(
            "Quota with which an etcd directory will be adopted [default: as for `serve`]",
        ))
}

pub(super) fn help() -> String {
    command().bin_name("callboard check-data-dir").render_help().to_string()
}

pub(super) fn run(args: impl IntoIterator<Item = OsString>, streams: &mut StdStreams<'_>) -> u8 {
    let matches = match command().no_binary_name(true).try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            streams.print_error(format_args!(
                "check-data-dir: {}; usage: callboard check-data-dir DIR [--wal-dir DIR]",
                in_one_line(&error)
            ));
            return ExitStatus::Usage.code();
        }
        Err(_) => {
            streams.print(&help());
            return 0;
        }
    };
    let Some(folder) = matches.get_one::<PathBuf>("DIR") else {
        return ExitStatus::Usage.code();
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let wal_dir = matches.get_one::<PathBuf>("wal-dir").map(PathBuf::as_path);
    if let Err(DataDirError::Etcd(_)) = DataDir::check(&*disk, folder, wal_dir) {
        return check_etcd_dir(&matches, folder, streams);
    }
    match check::check_data_dir(&disk, folder, wal_dir, streams.out) {
        Ok(()) => 0,
        Err(error) => {
            streams.print_error(format_args!("{}: {error}", folder.display()));
            ExitStatus::Failure.code()
        }
    }
}

/// Makes the checks that precede an adoption, and prints what would be adopted.
fn check_etcd_dir(matches: &ArgMatches, dir: &Path, streams: &mut StdStreams<'_>) -> u8 {
    let config = match adoption_config(matches) {
        Ok(config) => config,
        Err(error) => {
            streams.print_error(format_args!("check-data-dir: {error}"));
            return ExitStatus::Usage.code();
        }
    };
    let EtcdMember { state, log, cluster_version, replayed, notices, .. } =
        match node::check_adoption(&config) {
            Ok(member) => member,
            Err(error) => {
                streams.print_error(format_args!("{} cannot be adopted: {error}", dir.display()));
                return ExitStatus::Failure.code();
            }
        };
    for notice in notices {
        streams.print(&format!("warning   {notice}\n"));
    }
    for member in &log.members {
        let role = if member.learner { "learner" } else { "voter" };
        let (id, name, urls) = (member.id, &member.name, member.peer_urls.join(","));
        streams.print(&format!("member    {id:x}: {name:?}, {role}, {urls}\n"));
    }
    for (member, kind) in state.alarms() {
        streams.print(&format!("alarm     {kind:?} on member {member:x}; it is kept\n"));
    }
    streams.print(&format!(
        "log       good; cluster version {cluster_version}, last index {}, {replayed} entries replayed\n\
         state     cluster {:x}, member {:x}, revision {}, compacted {}, {} keys, {} leases, {} \
         users, {}\n\
         This etcd data directory can be adopted with --adopt-etcd-data.\n",
        log.end.1,
        log.cluster,
        log.member,
        state.revision,
        state.compacted,
        state.key_count(),
        state.leases().count(),
        state.auth().users().len(),
        format_size(state.size_bytes()),
    ));
    0
}

/// Returns the configuration of a member with these arguments and otherwise the defaults.
fn adoption_config(matches: &ArgMatches) -> Result<Config, ConfigError> {
    let mut args = Vec::new();
    for (id, option) in [("DIR", "data-dir"), ("wal-dir", "wal-dir"), (QUOTA, QUOTA)] {
        for value in matches.get_raw(id).into_iter().flatten() {
            args.push([format!("--{option}=").as_ref(), value].join(OsStr::new("")));
        }
    }
    let flags::ParsedArgs::Run(flags) = flags::parse(args)? else {
        unreachable!("the arguments request neither help nor the version")
    };
    Ok(config::load(&flags, &Variables::default())?.config)
}
