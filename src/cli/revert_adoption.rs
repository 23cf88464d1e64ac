//! `callboard revert-adoption DIR`: returns an adopted data directory to etcd.

use std::{ffi::OsString, path::PathBuf, sync::Arc};

use clap::{Arg, Command, value_parser};

use super::{StdStreams, cert::in_one_line};
use crate::{
    config::ExitStatus,
    storage::{adoption, disk::RealDisk},
};

pub(super) fn command() -> Command {
    Command::new("revert-adoption")
        .about("Put etcd's files back into an adopted data directory")
        .after_help(
            "etcd continues from the moment of the adoption, without any later writes. Stop all members \
             and revert each adopted directory before you start etcd on any, or there will be two \
             clusters. Callboard's files are kept in subdirectories named `reverted`, `reverted-2` and so on.",
        )
        .disable_version_flag(true)
        .arg(
            Arg::new("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .help("Data directory of a stopped member"),
        )
        .arg(super::wal_dir_arg())
}

pub(super) fn help() -> String {
    command().bin_name("callboard revert-adoption").render_help().to_string()
}

pub(super) fn run(args: impl IntoIterator<Item = OsString>, streams: &mut StdStreams<'_>) -> u8 {
    let matches = match command().no_binary_name(true).try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            streams.print_error(format_args!("revert-adoption: {}", in_one_line(&error)));
            return ExitStatus::Usage.code();
        }
        Err(_) => {
            streams.print(&help());
            return 0;
        }
    };
    let path = |name| matches.get_one::<PathBuf>(name).map(PathBuf::as_path);
    let Some(dir) = path("DIR") else { return ExitStatus::Usage.code() };
    let reverted = match adoption::revert(Arc::new(RealDisk), dir, path("wal-dir")) {
        Ok(reverted) => reverted,
        Err(error) => {
            streams.print_error(error);
            return ExitStatus::Failure.code();
        }
    };
    streams.print(&format!(
        "{} belongs to etcd again. Revert all other adopted members before you start it.\n\
         Any writes made since the adoption are kept in {} and {}.\n",
        dir.display(),
        reverted.snap.display(),
        reverted.wal.display(),
    ));
    0
}
