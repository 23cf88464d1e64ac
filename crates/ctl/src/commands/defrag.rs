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
    rpc::{
        RpcError,
        api::{callboardpb::ListTrackedRequest, etcdserverpb::DefragmentRequest},
    },
    settings::Program,
};

use crate::cluster::members;

/// The default timeout per member.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Return the memory and disk space of compacted data
#[derive(clap::Args, Debug)]
#[command(
    after_help = "Compact the history first. A Callboard member keeps serving, and also defragments by itself after
large deletions. An etcd member does not respond meanwhile. After `callboard track --purge`, this
command also removes the erased values from the members' files.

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
                if context.program == Program::Callboard {
                    report_purge(context, &endpoint).await;
                }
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

/// Says whether a member's files can still have the values that `track --purge` has erased.
async fn report_purge(context: &Context, endpoint: &str) {
    let Ok(client) = context.client().await else { return };
    let timeout = context.global.command_timeout();
    // etcd and earlier releases report no purge.
    match client.call_endpoint(endpoint, ListTrackedRequest {}, timeout).await {
        Ok(tracked) if tracked.purge_completed && !tracked.set_aside_directories.is_empty() => {
            context.note(format_args!(
                "warning: {endpoint} has replaced its files, but those that it has set aside may \
                 still have purged values; delete them once you no longer need them: {}",
                tracked.set_aside_directories.join(", ")
            ));
        }
        Ok(tracked) if tracked.purge_completed => {
            context.note(format_args!("the files of {endpoint} no longer have purged values"));
        }
        Ok(tracked) if tracked.purge_revision > 0 => context.note(format_args!(
            "warning: the files of {endpoint} still have purged values; run `callboard compaction \
             {}`, and repeat this command",
            tracked.purge_revision
        )),
        _ => {}
    }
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
