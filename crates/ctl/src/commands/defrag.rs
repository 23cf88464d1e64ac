//! `callboard defrag`: releases free space in the members' files to the file system.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::arguments::reject_extra,
    progress::Progress,
    rpc::{RpcError, api::etcdserverpb::DefragmentRequest},
    settings::Program,
};

use crate::cluster::members;

/// The default timeout per member.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);

/// Return the memory and disk space of compacted data
#[derive(clap::Args, Debug)]
#[command(
    after_help = "Compact the history first. A Callboard member keeps serving, and also defragments by itself after
large deletions. An etcd member does not respond meanwhile.

Examples:
  callboard defrag --cluster"
)]
pub struct DefragArgs {
    /// Use all cluster members instead of only --endpoints
    #[arg(long)]
    cluster: bool,
    /// The data directory of a stopped member
    #[arg(long, value_name = "DIR", hide = true)]
    data_dir: Option<PathBuf>,
    #[arg(hide = true)]
    args: Vec<String>,
}

pub async fn run(context: &Context, args: DefragArgs) -> Result<(), CommandError> {
    if let Some(data_dir) = &args.data_dir {
        return defragment_offline(data_dir);
    }
    reject_extra(context.program, &args.args, "select members with --endpoints")?;
    let endpoints = members::endpoints(context, args.cluster).await?;
    let client = context.client().await?;
    let mut is_failed = false;
    for endpoint in endpoints {
        let progress = Progress::waiting(context, format!("defragmenting {endpoint}"));
        let response = match context.program {
            Program::Callboard => {
                let timeout = context.global.command_timeout.unwrap_or(TIMEOUT);
                client.call_endpoint(&endpoint, DefragmentRequest {}, timeout).await
            }
            Program::Etcdctl | Program::Etcdutl => {
                let timeout = context.global.command_timeout();
                client
                    .with_endpoints(vec![endpoint.clone()])
                    .call(DefragmentRequest {}, timeout)
                    .await
            }
        };
        drop(progress);
        match response {
            Ok(_) => {
                let line = format!("Finished defragmenting etcd member[{endpoint}]\n");
                context.output.write(line.as_bytes())?;
            }
            Err(error @ RpcError::Login { .. }) => return Err(error.into()),
            Err(error) => {
                is_failed = true;
                let line = format!("Failed to defragment etcd member[{endpoint}] ({error})");
                _ = writeln!(std::io::stderr(), "{line}");
            }
        }
    }
    if is_failed { Err(CommandError::failure("")) } else { Ok(()) }
}

/// Handles `--data-dir`. There is nothing to reclaim, because a member reuses its log files and its
/// snapshots contain no free space.
pub(super) fn defragment_offline(data_dir: &Path) -> Result<(), CommandError> {
    let member = data_dir.join("member");
    if !member.is_dir() {
        let message = format!("{} is not a member's data directory", data_dir.display());
        return Err(CommandError::failure(message).with_etcdctl_status(ExitStatus::BadConnection));
    }
    if member.join("snap/db").exists() && !data_dir.join("format").exists() {
        let message = format!("{} belongs to etcd; use etcd's own etcdutl", data_dir.display());
        return Err(CommandError::failure(message));
    }
    Ok(())
}
