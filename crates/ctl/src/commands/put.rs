//! `callboard put`: stores a value.

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _, Read as _},
    ops::RangeInclusive,
    slice,
    time::Instant,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{parse_lease_id, parse_seconds, to_bytes},
    rpc::{
        api::etcdserverpb::{
            Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
            ResponseHeader, TxnRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
        server_error::ServerErrorKind,
    },
};

use super::deployment::DeploymentArgs;
use crate::{
    cluster::{activity::key_parameter, delivery::DeliveryWait},
    deployment::{Change, DeployedKeys, Scope, deploy, procedure::PlanKind},
    keys::{
        changes::PlannedChange, expiring::put_with_ttl, lease_ids::resolve_lease_id,
        writer::conflict,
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
  callboard put /app/port 8080 --applied-by all --revert-on-failure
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
            lease: parse_lease_id("lease ID", &self.lease, accepts_decimal_lease)?,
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
    let started = Instant::now();
    match args.ttl {
        Some(..=0) => return Err(CommandError::arguments("--ttl must be at least 1 second")),
        Some(_) if request.lease != 0 || request.ignore_lease => {
            let message = "--ttl cannot be combined with --lease or --ignore-lease";
            return Err(CommandError::arguments(message));
        }
        Some(_) => {}
        None => request.lease = resolve_lease_id(context, "lease ID", &args.lease).await?,
    }
    let keys = key_parameter(&request.key);
    let is_detaching = args.ttl.is_none()
        && request.lease == 0
        && !request.ignore_lease
        && has_lease(context, &request.key).await;
    let put = Put { context, request, ttl: args.ttl, is_detaching };
    if let Some(policy) = args.deployment.policy() {
        let scope = Scope::Key(put.request.key.clone());
        let change = DeployedPut { put, reverts: policy.reverts, current: None, response: None };
        return Box::pin(deploy(context, policy, scope, change, started)).await;
    }
    let wait = if args.deployment.wait_for_watchers {
        Some(DeliveryWait::before_write(context, args.deployment.options, &keys).await?)
    } else {
        None
    };
    let response = put.send().await?;
    put.print(&response)?;
    let Some(wait) = wait else { return Ok(()) };
    let revision = response.header.map_or(0, |header| header.revision);
    // `--ttl` may only renew the lease, which changes nothing.
    let changed = args.ttl.is_none().then(|| format!("&changed_after={}", revision - 1));
    wait.after_write(context, &(keys + &changed.unwrap_or_default()), revision).await
}

/// A write of one key.
struct Put<'a> {
    context: &'a Context,
    request: PutRequest,
    ttl: Option<i64>,
    /// Whether the user must be told that the key loses its lease.
    is_detaching: bool,
}

impl Put<'_> {
    async fn send(&self) -> Result<PutResponse, CommandError> {
        match self.ttl {
            Some(ttl) => Box::pin(put_with_ttl(self.context, self.request.clone(), ttl)).await,
            None => self.context.call(self.request.clone()).await,
        }
    }

    /// Writes the key if it still has this mod revision, and returns the response's header.
    async fn send_if(&self, mod_revision: i64) -> Result<Option<ResponseHeader>, CommandError> {
        let compare = Compare {
            key: self.request.key.clone(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..Compare::default()
        };
        let put = RequestOp { request: Some(Request::RequestPut(self.request.clone())) };
        let request =
            TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() };
        let response = self.context.call(request).await?;
        if !response.succeeded {
            return Err(
                conflict(slice::from_ref(&self.request.key)).with_hint("nothing was written")
            );
        }
        Ok(response.header)
    }

    fn print(&self, response: &PutResponse) -> Result<(), CommandError> {
        if self.is_detaching {
            self.context.note("the key no longer expires; --ignore-lease keeps a lease or TTL");
        }
        self.context.print(response)
    }
}

/// A write with `--applied-by`.
struct DeployedPut<'a> {
    put: Put<'a>,
    reverts: bool,
    /// The key before the write. `None` if the user may not read it.
    current: Option<RangeResponse>,
    /// `None` if the response was lost.
    response: Option<PutResponse>,
}

impl DeployedPut<'_> {
    /// Returns the response to a write of the key that has been read.
    fn response_with(&self, header: Option<ResponseHeader>) -> PutResponse {
        let before = self.current.as_ref().and_then(|current| current.kvs.first());
        PutResponse { header, prev_kv: before.filter(|_| self.put.request.prev_kv).cloned() }
    }
}

impl Change for DeployedPut<'_> {
    async fn plan(&mut self, _: bool) -> Result<(PlanKind, DeployedKeys), CommandError> {
        let Put { context, request, .. } = &self.put;
        let read = RangeRequest { key: request.key.clone(), ..RangeRequest::default() };
        self.current = match context.call(read).await {
            Ok(current) => Some(current),
            Err(error)
                if error.server_error == Some(ServerErrorKind::PermissionDenied)
                    && !self.reverts =>
            {
                None
            }
            Err(error) => return Err(error),
        };
        let before = self.current.as_ref().and_then(|current| current.kvs.first());
        if before.is_none() && self.reverts && (request.ignore_value || request.ignore_lease) {
            return Err(CommandError::failure("etcdserver: key not found"));
        }
        let kept = before.filter(|_| request.ignore_value).map(|before| &before.value);
        let after = Some(kept.unwrap_or(&request.value).clone());
        let changes =
            vec![PlannedChange { key: request.key.clone(), before: before.cloned(), after }];
        let keys = DeployedKeys {
            changes,
            unchanged: Vec::new(),
            lease: (!request.ignore_lease).then_some(request.lease),
            is_unconditional: self.current.is_none() || self.put.ttl.is_some(),
        };
        Ok((PlanKind::Atomic, keys))
    }

    fn is_pruned(&self, _: &[u8]) -> bool {
        false
    }

    async fn review(&self, _: PlanKind, _: &DeployedKeys) -> Result<bool, CommandError> {
        Ok(false)
    }

    async fn write(&mut self, _: &DeployedKeys) -> Result<RangeInclusive<i64>, CommandError> {
        let response = match (&self.current, self.put.ttl) {
            (Some(current), None) => {
                let mod_revision = current.kvs.first().map_or(0, |key| key.mod_revision);
                self.response_with(self.put.send_if(mod_revision).await?)
            }
            _ => self.put.send().await?,
        };
        let revision = response.header.map_or(0, |header| header.revision);
        self.response = Some(response);
        // `--ttl` may only renew the lease, which changes nothing.
        Ok(revision + i64::from(self.put.ttl.is_some())..=revision)
    }

    fn announce(&self, _: PlanKind, _: &DeployedKeys, revision: i64) {
        let response = self.response.clone().unwrap_or_else(|| {
            let header = self.current.as_ref().and_then(|current| current.header);
            self.response_with(Some(ResponseHeader { revision, ..header.unwrap_or_default() }))
        });
        // The verdict matters more than a reader that has gone.
        if let Err(error) = self.put.print(&response) {
            self.put.context.note_error(&error);
        }
    }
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
