//! `callboard log`: prints the log of a stopped member.

use std::path::PathBuf;

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    local_data::LocalDataError,
};

/// Print the log of a stopped member
#[derive(clap::Args, Debug)]
#[command(after_help = "To find out who changed a key, and when:
  callboard log /var/lib/callboard | jq -c 'select(.keys[]? == \"/app/port\") | [.time, .user]'

Each line is one entry in JSON, with its index, term, time, user, changed keys and request. The
request has the v3 API's JSON format, with keys and values in base64. `uncertain` marks entries
that may not have been committed: those at the end, and those that a leader's snapshot replaced.")]
pub struct LogArgs {
    /// The data directory of a member that is not running
    dir: PathBuf,
    /// The WAL directory, if it is outside the data directory
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
}

pub fn run(context: &Context, args: &LogArgs) -> Result<(), CommandError> {
    const BUFFER_BYTES: usize = 64 << 10;
    let mut lines = Vec::new();
    let read = context.local_data.log(&args.dir, args.wal_dir.as_deref(), &mut |line| {
        lines.extend_from_slice(line.as_bytes());
        lines.push(b'\n');
        if lines.len() < BUFFER_BYTES {
            return Ok(());
        }
        let written = context.output.write(&lines);
        lines.clear();
        written
    });
    if let Err(LocalDataError::Output(error)) = read {
        return Err(error);
    }
    context.output.write(&lines)?;
    read.map_err(|error| CommandError::new(ExitStatus::Io, error.to_string()))
}
