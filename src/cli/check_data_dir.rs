//! `callboard check-data-dir DIR`: verifies the data directory of a stopped member.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, Command, value_parser};

use super::{StdStreams, cert::in_one_line};
use crate::config::ExitStatus;
use crate::storage::{
    check,
    disk::{Disk, RealDisk},
};

pub(super) fn command() -> Command {
    Command::new("check-data-dir")
        .about("Verify every record in a data directory without modifying it")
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
    match check::check_data_dir(&disk, folder, wal_dir, streams.out) {
        Ok(()) => 0,
        Err(error) => {
            streams.print_error(format_args!("{}: {error}", folder.display()));
            ExitStatus::Failure.code()
        }
    }
}
