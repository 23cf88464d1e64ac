//! `callboard put`: stores a value.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _, Read as _},
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{parse_lease_id, parse_seconds, to_bytes},
    rpc::api::etcdserverpb::{PutRequest, RangeRequest},
};

use super::deployment::{Deployment, DeploymentArgs};
use crate::{
    cluster::delivery::{DeliveryWait, key_parameter},
    keys::{
        expiring::put_with_ttl, lease_ids::resolve_lease_id, transactions::WriteLease,
        undo::ReplacedKey,
    },
};

/// Store a value under a key
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Repeating a put with the same value and --ttl is a heartbeat: it restarts the TTL without creating
a revision or an event. If the key has expired, it is created again.

Examples:
  callboard put /app/greeting hello
  callboard put /services/web/1 10.0.0.5:8080 --ttl 10s
  callboard put /app/config < config.yaml
  callboard put /app/mode fast --wait-for-watchers --at-least 3
  callboard put /app/port 8080 --applied-by 3 --revert-on-failure
  callboard put /app/offset -- -5")]
#[command(override_usage = "callboard put [OPTIONS] <KEY> [VALUE]")]
pub struct PutArgs {
    /// The key and its value. If omitted, the value is read from standard input
    #[arg(value_names = ["KEY", "VALUE"], hide_possible_values = true)]
    arguments: Vec<OsString>,
    /// Delete the key after this time, in seconds or as a duration such as 10m
    #[arg(long, value_parser = parse_seconds, conflicts_with = "revert_on_failure")]
    pub ttl: Option<i64>,
    /// Attach the key to this lease, whose ID is hexadecimal or decimal
    #[arg(long, value_name = "ID", default_value = "0", hide_default_value = true)]
    lease: String,
    /// Print the previous value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value and update only the lease
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease
    #[arg(long)]
    ignore_lease: bool,
    #[command(flatten)]
    pub deployment: DeploymentArgs,
}

impl PutArgs {
    /// Returns the request. `read_value` is used if the value is not an argument.
    pub fn request(
        &self,
        accepts_decimal_lease: bool,
        read_value: impl FnOnce() -> io::Result<Vec<u8>>,
    ) -> Result<PutRequest, CommandError> {
        const MISSING: &str = "put command needs 1 argument and input from stdin or 2 arguments";
        let missing = || CommandError::arguments(MISSING);
        let key = self.arguments.first().map(to_bytes).ok_or_else(missing)?;
        let value = match self.arguments.get(1) {
            Some(_) if self.ignore_value => {
                return Err(CommandError::arguments(
                    "put command needs only 1 argument when 'ignore-value' is set",
                ));
            }
            Some(value) => to_bytes(value),
            None if self.ignore_value => Bytes::new(),
            None => {
                let value = read_value().map_err(|_| missing())?;
                if value.is_empty() {
                    return Err(missing().with_hint("to store an empty value, pass ''"));
                }
                value.into()
            }
        };
        Ok(PutRequest {
            key,
            value,
            lease: parse_lease_id(&self.lease, accepts_decimal_lease)?,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

pub async fn run(context: &Context, args: PutArgs) -> Result<(), CommandError> {
    if context.output.is_human_readable && args.arguments.len() > 2 {
        let message = "put takes one key and one value\nquote a value that contains spaces";
        return Err(CommandError::arguments(message));
    }
    let is_callboard = !context.global.is_etcdctl;
    let mut request = args.request(is_callboard, || read_value(context.is_interactive()))?;
    request.prev_kv |= args.deployment.revert_on_failure;
    let (key, keys) = (request.key.clone(), key_parameter(&request.key));
    let wait = if args.deployment.wait_for_watchers {
        Some(DeliveryWait::before_write(context, args.deployment.options, &keys).await?)
    } else {
        None
    };
    let deployment = Deployment::before_write(context, args.deployment, keys.clone()).await?;
    let mut response = match args.ttl {
        Some(..=0) => return Err(CommandError::arguments("--ttl must be at least 1 second")),
        Some(_) if request.lease != 0 || request.ignore_lease => {
            let message = "--ttl cannot be combined with --lease or --ignore-lease";
            return Err(CommandError::arguments(message));
        }
        Some(ttl) => Box::pin(put_with_ttl(context, request, ttl)).await?,
        None => {
            let lease = resolve_lease_id(context, &args.lease).await?;
            let is_detaching =
                lease == 0 && !request.ignore_lease && has_lease(context, &key).await;
            let response = context.call(PutRequest { lease, ..request }).await?;
            if is_detaching {
                context.note("the key no longer expires; --ignore-lease keeps a lease or TTL");
            }
            response
        }
    };
    let before = response.prev_kv.clone();
    response.prev_kv.take_if(|_| !args.prev_kv);
    context.print(&response)?;
    let revision = response.header.map_or(0, |header| header.revision);
    // `--ttl` may only renew the lease, which changes nothing.
    if let Some(deployment) = deployment {
        let lease = match &before {
            Some(before) if !args.ignore_lease => WriteLease::Attach(before.lease),
            before => WriteLease::of(before.as_ref()),
        };
        let key = ReplacedKey { key, before: before.map(|it| it.value), lease, is_kept: true };
        let first = revision + i64::from(args.ttl.is_some());
        return Box::pin(deployment.after_write(&[key], &[], first..=revision)).await;
    }
    let Some(wait) = wait else { return Ok(()) };
    let changed = args.ttl.is_none().then(|| format!("&changed_after={}", revision - 1));
    wait.after_write(context, &(keys + &changed.unwrap_or_default()), revision).await
}

/// Whether a key has a lease. Only checked on a terminal: scripts make one request, as with etcdctl.
async fn has_lease(context: &Context, key: &Bytes) -> bool {
    let request = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
    context.is_interactive()
        && context.call(request).await.is_ok_and(|it| it.kvs.iter().any(|key| key.lease != 0))
}

/// Reads a value from standard input. On a terminal, the final newline is not part of the value.
fn read_value(is_interactive: bool) -> io::Result<Vec<u8>> {
    let is_typed = is_interactive && io::stdin().is_terminal();
    if is_typed {
        eprintln!("Type the value, then press Enter and Ctrl-D:");
    }
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value)?;
    if is_typed && value.ends_with(b"\n") {
        value.pop();
    }
    Ok(value)
}
