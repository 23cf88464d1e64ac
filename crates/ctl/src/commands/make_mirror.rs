//! `callboard make-mirror`: copies keys to another cluster, then replicates every change to them.

use std::{
    cell::Cell, collections::HashSet, ffi::OsString, io::Write as _, path::PathBuf, time::Duration,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::{
        arguments::{exactly, to_bytes},
        password,
    },
    progress::Progress,
    rpc::{
        RpcError,
        api::{
            etcdserverpb::{
                DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
                WatchCreateRequest, request_op::Request,
            },
            mvccpb::{KeyValue, event::EventType},
        },
        client::Client,
    },
    settings::{GlobalArgs, Program},
};
use callboard_common::error_messages;
use prost::Message as _;
use tokio::time::sleep;

use crate::keys::{
    range::{NO_END, Pages, prefix_end},
    watcher::Watcher,
};

/// How often the number of changes is printed, if standard output is not a terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum size of a multi-key transaction.
const TRANSACTION_BYTES: usize = 1 << 20;

/// Copy keys to another cluster, then replicate every change
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard make-mirror --prefix=/app/ 10.0.1.1:2379
  callboard make-mirror --prefix=/app/ --dest-prefix=/copy/ --dest-user=mirror 10.0.1.1:2379")]
pub struct MakeMirrorArgs {
    /// Endpoint of the destination cluster
    #[arg(value_name = "DESTINATION")]
    args: Vec<String>,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Replace --prefix with this prefix in the destination
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    dest_prefix: OsString,
    /// Remove --prefix from the keys in the destination
    #[arg(long)]
    no_dest_prefix: bool,
    /// Skip the initial copy and replicate from this revision, to resume after an interruption
    #[arg(long, value_name = "REVISION", default_value = "0", hide_default_value = true)]
    rev: i64,
    /// Maximum number of operations per transaction in the destination
    #[arg(long, value_name = "COUNT", default_value = "128")]
    max_txn_ops: usize,
    /// Client certificate for the destination (PEM)
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Private key for --dest-cert (PEM)
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// CA certificates for verifying the destination (PEM)
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Do not use TLS if the destination has no scheme
    #[arg(long, default_value = "true", hide = true)]
    dest_insecure_transport: bool,
    /// User for the destination, as NAME or NAME:PASSWORD
    #[arg(long, value_name = "NAME")]
    dest_user: Option<String>,
    /// Password for --dest-user
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,
    /// Overwrite keys in the destination without prompting
    #[arg(long)]
    yes: bool,
}

pub async fn run(context: &Context, args: MakeMirrorArgs) -> Result<(), CommandError> {
    let [endpoint] = exactly(args.args.clone(), "make-mirror takes one destination argument")?;
    if args.no_dest_prefix && !args.dest_prefix.is_empty() {
        return Err(CommandError::arguments(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    let keeps_prefix = !args.no_dest_prefix && args.dest_prefix.is_empty();
    let prefix = to_bytes(&args.prefix);
    let new_prefix = if keeps_prefix { prefix.clone() } else { to_bytes(&args.dest_prefix) };
    let for_destination = |error: CommandError| error.for_other_cluster("dest", "the destination");
    let destination = destination(context, &args, &endpoint).map_err(for_destination)?;
    connect(context, &destination).await.map_err(|error| for_destination(error.into()))?;
    let is_first_copy = args.rev <= 0;
    if is_first_copy && !args.yes && context.is_interactive() {
        let is_allowed = may_overwrite(context, &destination, &new_prefix).await?;
        if !is_allowed {
            return Err(CommandError::failure("nothing was changed"));
        }
    }
    let mirror = Mirror {
        context,
        has_seen_lease: Cell::new(false),
        destination,
        prefix,
        new_prefix,
        operations_max: args.max_txn_ops.max(1),
        count: Cell::new(0),
        next_revision: Cell::new(args.rev.max(0)),
        progress: Progress::waiting(context, "copying keys"),
    };
    let result = tokio::select! {
        result = mirror.run() => result,
        () = mirror.print_counts() => unreachable!("counts are printed forever"),
        () = interruption(context) => {
            Err(CommandError::new(ExitStatus::Interrupted, "interrupted"))
        }
    };
    result.map_err(|error| match mirror.next_revision.get() {
        0 => error,
        revision => error.with_hint(format!("to resume, pass --rev={revision}")),
    })
}

fn destination(
    context: &Context,
    args: &MakeMirrorArgs,
    endpoint: &str,
) -> Result<Client, CommandError> {
    let settings = GlobalArgs {
        cert: args.dest_cert.clone(),
        key: args.dest_key.clone(),
        cacert: args.dest_cacert.clone(),
        insecure_transport: args.dest_insecure_transport,
        insecure_skip_tls_verify: false,
        ..context.global.clone()
    };
    let (user, password) = (args.dest_user.as_deref(), args.dest_password.as_deref());
    let credentials =
        password::credentials(context.program, user, password, "Destination Password: ")?;
    let endpoints = endpoint.split(',').map(|endpoint| endpoint.trim().to_owned()).collect();
    Ok(Client::new(&settings, endpoints, credentials)?)
}

/// Fails if the destination is unreachable at startup. Later outages may last indefinitely.
async fn connect(context: &Context, destination: &Client) -> Result<(), RpcError> {
    match destination.call(StatusRequest {}, context.global.command_timeout()).await {
        Ok(_) | Err(RpcError::Rejected { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Prompts for permission to overwrite keys at the destination.
async fn may_overwrite(
    context: &Context,
    destination: &Client,
    prefix: &Bytes,
) -> Result<bool, CommandError> {
    let (key, range_end) = range_of(prefix);
    let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let count = destination.call(request, context.global.command_timeout()).await?.count;
    if count == 0 {
        return Ok(true);
    }
    let endpoint = destination.current_endpoint();
    context.confirm(&format!(
        "{endpoint} already has keys with that prefix ({count}). Overwrite those with the same name?"
    ))
}

/// Waits until the user interrupts the command. When invoked as `etcdctl`, the signal terminates
/// the process.
async fn interruption(context: &Context) {
    if context.program != Program::Callboard || tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

struct Mirror<'a> {
    context: &'a Context,
    has_seen_lease: Cell<bool>,
    destination: Client,
    prefix: Bytes,
    /// Replaces `prefix` at the destination.
    new_prefix: Bytes,
    operations_max: usize,
    /// The number of changes that were copied.
    count: Cell<u64>,
    /// The first revision not yet replicated, or 0 until the initial copy is complete.
    next_revision: Cell<i64>,
    progress: Progress,
}

impl Mirror<'_> {
    async fn run(&self) -> Result<(), CommandError> {
        if self.next_revision.get() == 0 {
            self.copy_keys().await?;
        }
        self.copy_changes().await
    }

    /// Copies all keys as of one revision.
    async fn copy_keys(&self) -> Result<(), CommandError> {
        let (key, range_end) = range_of(&self.prefix);
        let request = RangeRequest { key, range_end, ..Default::default() };
        let mut pages = Pages::new(self.context, request);
        let mut revision = 0;
        while let Some(page) = pages.next().await? {
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }
            let puts = page.kvs.into_iter().map(|kv| self.put(kv));
            self.write(puts).await?;
            self.progress.set_message(format!("{} keys copied", self.count.get()));
        }
        self.next_revision.set(revision + 1);
        Ok(())
    }

    /// Replicates changes, keeping those of one revision together.
    async fn copy_changes(&self) -> Result<(), CommandError> {
        let (key, range_end) = range_of(&self.prefix);
        let start_revision = self.next_revision.get();
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut watcher = Watcher::new(self.context, self.context.client().await?, request);
        loop {
            let (count, revision) = (self.count.get(), self.next_revision.get() - 1);
            self.progress
                .set_message(format!("{count} changes copied, up to date at revision {revision}"));
            let response = watcher.next().await?;
            if response.compact_revision != 0 {
                let message = error_messages::COMPACTED;
                self.next_revision.set(0); // there is no revision to resume from
                return Err(CommandError::failure(message).with_hint(
                    "run the command without --rev to copy all keys again; keys that were deleted \
                     in the meantime remain in the destination",
                ));
            }
            if response.canceled {
                let denial = watcher.explain_denial(&response).await;
                let error = CommandError::watch_ended(response.cancel_reason);
                return Err(match denial {
                    Some(denial) => error.with_hint(denial),
                    None => error,
                });
            }
            let mut events = response.events.into_iter().peekable();
            while let Some(revision) = events.peek().map(revision_of) {
                let of_revision = || events.next_if(|event| revision_of(event) == revision);
                let of_revision: Vec<_> = std::iter::from_fn(of_revision).collect();
                let (mut changes, mut seen) = (Vec::new(), HashSet::new());
                for event in of_revision.into_iter().rev() {
                    let is_put = event.r#type() == EventType::Put;
                    let kv = event.kv.unwrap_or_default();
                    // etcd's check for duplicate keys misses some transactions. Only the last
                    // change of each key can be replayed.
                    if !seen.insert(kv.key.to_vec()) {
                        continue;
                    }
                    changes.push(if is_put {
                        self.put(kv)
                    } else {
                        let key = self.new_key(&kv.key);
                        Request::RequestDeleteRange(DeleteRangeRequest {
                            key,
                            ..Default::default()
                        })
                    });
                }
                self.write(changes.into_iter().rev()).await?;
                self.next_revision.set(revision + 1);
            }
        }
    }

    fn put(&self, KeyValue { key, value, lease, .. }: KeyValue) -> Request {
        if lease != 0 && !self.has_seen_lease.replace(true) {
            self.context
                .note("leases are not mirrored: their keys expire only while this command runs");
        }
        Request::RequestPut(PutRequest { key: self.new_key(&key), value, ..Default::default() })
    }

    fn new_key(&self, key: &[u8]) -> Bytes {
        [&self.new_prefix[..], key.strip_prefix(&self.prefix[..]).unwrap_or(key)].concat().into()
    }

    /// Applies changes to distinct keys at the destination, in as few transactions as possible.
    async fn write(&self, changes: impl IntoIterator<Item = Request>) -> Result<(), CommandError> {
        let mut transaction = TxnRequest::default();
        let mut bytes = 0;
        for change in changes {
            let operation = RequestOp { request: Some(change) };
            let size = operation.encoded_len();
            let count = transaction.success.len();
            if count == self.operations_max || (count > 0 && bytes + size > TRANSACTION_BYTES) {
                self.commit(std::mem::take(&mut transaction)).await?;
                bytes = 0;
            }
            bytes += size;
            transaction.success.push(operation);
        }
        if transaction.success.is_empty() { Ok(()) } else { self.commit(transaction).await }
    }

    /// Retries a transaction until the destination applies it. This is safe because there are no
    /// other writers.
    async fn commit(&self, transaction: TxnRequest) -> Result<(), CommandError> {
        let timeout = self.context.global.command_timeout();
        let changes = transaction.success.len() as u64;
        self.context.call_until_served(&self.destination, transaction, timeout).await?;
        self.count.set(self.count.get() + changes);
        Ok(())
    }

    async fn print_counts(&self) {
        loop {
            sleep(REPORT_INTERVAL).await;
            if !self.context.output.is_human_readable {
                _ = writeln!(std::io::stdout(), "{}", self.count.get());
            }
        }
    }
}

/// Returns the first key with a prefix, and the end of the range.
fn range_of(prefix: &Bytes) -> (Bytes, Bytes) {
    if prefix.is_empty() { (NO_END, NO_END) } else { (prefix.clone(), prefix_end(prefix)) }
}

fn revision_of(event: &callboard_client::rpc::api::mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
