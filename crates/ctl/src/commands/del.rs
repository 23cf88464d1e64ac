//! `callboard del`: deletes keys.

use std::ffi::OsString;

use callboard_client::{
    context::Context,
    error::CommandError,
    output::without_control_characters,
    rpc::{
        api::etcdserverpb::{DeleteRangeRequest, RangeRequest},
        server_error::ServerErrorKind,
    },
};

use crate::keys::range;

/// Delete keys
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard del /app/greeting
  callboard del --prefix /app/")]
#[command(override_usage = "callboard del [OPTIONS] <KEY> [RANGE_END]")]
pub struct DelArgs {
    /// The key, optionally followed by the exclusive end of a range
    #[arg(value_names = ["KEY", "RANGE_END"])]
    keys: Vec<OsString>,
    /// Delete all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Delete KEY and all keys after it
    #[arg(long)]
    from_key: bool,
    /// Delete a range without the delay that newer etcdctl versions add
    #[arg(long, hide = true)]
    range: bool,
    /// Print the deleted keys with their values
    #[arg(long)]
    prev_kv: bool,
    /// Do not prompt before deleting multiple keys
    #[arg(long, short)]
    yes: bool,
}

impl DelArgs {
    pub fn request(&self) -> Result<DeleteRangeRequest, CommandError> {
        if !matches!(self.keys.len(), 1 | 2) {
            return Err(CommandError::arguments(
                "del command needs one argument as key and an optional argument as range_end",
            ));
        }
        let (key, range_end) = range::from_arguments(&self.keys, self.prefix, self.from_key)?;
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }
}

pub async fn run(context: &Context, args: DelArgs) -> Result<(), CommandError> {
    let request = args.request()?;
    let is_range = !request.range_end.is_empty();
    if is_range && !args.yes && context.is_interactive() && !confirm(context, &request).await? {
        return Err(CommandError::failure("nothing was deleted"));
    }
    let response = context.call(request).await?;
    context.print(&response)
}

/// Prompts for confirmation if the range contains more than one key.
async fn confirm(context: &Context, request: &DeleteRangeRequest) -> Result<bool, CommandError> {
    let range = RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let counted = match context.call(range.clone()).await {
        // Some users have write permission but no read permission.
        Err(error) if error.server_error == Some(ServerErrorKind::PermissionDenied) => {
            return context.confirm("Delete all keys in this range?");
        }
        counted => counted?,
    };
    let count = counted.count;
    if count <= 1 {
        return Ok(true);
    }
    let first = RangeRequest { count_only: false, keys_only: true, limit: 1, ..range };
    let first = context.call(first).await?.kvs.pop().unwrap_or_default();
    let first = without_control_characters(&first.key);
    context.confirm(&format!("Delete {count} keys, starting with {first}?"))
}
