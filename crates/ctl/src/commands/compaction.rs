//! `callboard compaction`: compacts the revision history.

use std::time::Duration;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::parse_number,
    progress::Progress,
    rpc::{api::etcdserverpb::CompactionRequest, server_error::ServerErrorKind},
    settings::Program,
};

/// The timeout for physically removing the history from disk.
const PHYSICAL_TIMEOUT: Duration = Duration::from_hours(1);
const COMPACTED_HINT: &str =
    "this revision needs no compaction; the members and `track --purge` compact by themselves";

/// Discard the history before a revision
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard compaction 5000
  callboard compaction 5000 --physical")]
#[command(override_usage = "callboard compaction [OPTIONS] <REVISION>")]
pub struct CompactionArgs {
    /// The oldest revision to keep
    #[arg(value_name = "REVISION")]
    revisions: Vec<String>,
    /// Wait until the history has been physically removed
    #[arg(long)]
    physical: bool,
}

pub async fn run(context: &Context, args: CompactionArgs) -> Result<(), CommandError> {
    const HINT: &str = "`callboard status` shows the current revision";
    let [revision] = &args.revisions[..] else {
        let message = "compaction command needs 1 argument";
        return Err(CommandError::arguments(message).with_hint(HINT));
    };
    let parsed = parse_number(revision.trim(), 10);
    let revision =
        parsed.map_err(|error| CommandError::failure(error.to_string()).with_hint(HINT))?;
    let mut limit = context.global.command_timeout();
    // Disk work can take longer than other commands. etcdctl times out although the server
    // continues.
    if args.physical && context.program == Program::Callboard {
        limit = context.global.command_timeout.unwrap_or(PHYSICAL_TIMEOUT);
    }
    let progress = Progress::waiting(context, "compacting the history");
    let request = CompactionRequest { revision, physical: args.physical };
    context.client().await?.call(request, limit).await.map_err(|error| {
        let error = CommandError::from(error);
        if error.server_error == Some(ServerErrorKind::Compacted) {
            return error.with_hint(COMPACTED_HINT);
        }
        error
    })?;
    drop(progress);
    context.output.write(format!("compacted revision {revision}\n").as_bytes())
}
