//! `callboard check-data-dir DIR`: verifies the data directory of a stopped member, or checks whether
//! that of etcd can be adopted.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;

use callboard_common::sizes::format_size;

use super::{StdStreams, ToolResult};
use crate::config::{self, Config, ConfigError, ExitStatus, env::Variables, flags};
use crate::node;
use crate::storage::{
    check,
    data_dir::{DataDir, DataDirError},
    disk::{Disk, RealDisk},
    etcd_dir::EtcdMember,
};

/// Verify every record in a data directory without modifying it
#[derive(clap::Args)]
pub(super) struct CheckDataDirArgs {
    /// Data directory of a stopped member. For one of etcd, checks whether --adopt-etcd-data would
    /// accept it
    #[arg(id = "DIR")]
    dir: PathBuf,
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Quota with which an etcd directory will be adopted [default: as for `serve`]
    #[arg(long, value_name = "BYTES", allow_negative_numbers = true)]
    quota_backend_bytes: Option<String>,
}

pub(super) fn run(args: &CheckDataDirArgs, streams: &mut StdStreams<'_>) -> ToolResult {
    let (dir, wal_dir) = (&args.dir, args.wal_dir.as_deref());
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    if let Err(DataDirError::Etcd(_)) = DataDir::check(&*disk, dir, wal_dir) {
        return check_etcd_dir(args, streams);
    }
    check::check_data_dir(&disk, dir, wal_dir, streams.out)
        .map_err(|error| format!("{}: {error}", dir.display()))?;
    Ok(0)
}

/// Makes the checks that precede an adoption, and prints what would be adopted.
fn check_etcd_dir(args: &CheckDataDirArgs, streams: &mut StdStreams<'_>) -> ToolResult {
    let config = match adoption_config(args) {
        Ok(config) => config,
        Err(error) => {
            streams.print_error(format_args!("check-data-dir: {error}"));
            return Ok(ExitStatus::Usage.code());
        }
    };
    let EtcdMember { state, log, cluster_version, replayed, notices, .. } =
        node::check_adoption(&config)
            .map_err(|error| format!("{} cannot be adopted: {error}", args.dir.display()))?;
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
    Ok(0)
}

/// Returns the configuration of a member with these arguments and otherwise the defaults.
fn adoption_config(args: &CheckDataDirArgs) -> Result<Config, ConfigError> {
    let values = [
        ("--data-dir", Some(args.dir.as_os_str())),
        ("--wal-dir", args.wal_dir.as_ref().map(OsStr::new)),
        ("--quota-backend-bytes", args.quota_backend_bytes.as_ref().map(OsStr::new)),
    ];
    let args = values
        .into_iter()
        .filter_map(|(flag, value)| Some([OsStr::new(flag), value?].join(OsStr::new("="))));
    let flags::ParsedArgs::Run(flags) = flags::parse(args)? else {
        unreachable!("the arguments request neither help nor the version")
    };
    Ok(config::load(&flags, &Variables::default())?.config)
}
