//! `callboard migrate`: migrates a running etcd cluster to this one and keeps the two in sync until
//! clients have switched over.

mod changes;
mod cluster;
mod copying;
mod following;
mod leases;
mod merging;
mod pairs;
mod start;
mod status;
mod users;
mod verification;

use std::{cell::Cell, convert::Infallible, fmt::Write as _, path::PathBuf, time::Duration};

use self::{
    cluster::{Cluster, WriteAccess, is_compacted, is_rejected_as_read_only, is_temporary},
    following::{Follower, WINDOW_MAX},
    leases::LeaseMirror,
    start::Start,
    status::Status,
    users::Passwords,
};
use crate::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::{password, quoting::shell_quoted},
    rpc::{
        RpcError,
        api::etcdserverpb::{
            AuthEnableRequest, LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
            StatusRequest,
        },
        client::Client,
        http_client,
        server_error::ServerErrorKind,
    },
    saved_contexts,
    settings::{GivenOptions, GlobalArgs},
    system::signals::StopSignals,
};

/// The delay before resuming after an interruption.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long an interrupted switchover tries to make the source writable again.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Move a running etcd 3 cluster here, and keep both the same until clients have changed
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard migrate --from http://10.0.0.1:2379                copy everything, then each change
  callboard migrate --from http://10.0.0.1:2379 --verify       compare both clusters
  callboard migrate --from http://10.0.0.1:2379 --switch       stop writes there, and copy the last ones
  callboard migrate --from http://10.0.0.1:2379 --reverse      keep the old cluster current")]
pub struct MigrateArgs {
    /// The old cluster: its endpoints, or the name of a saved context
    #[arg(long, value_name = "URLS")]
    from: String,
    /// Copy changes from the new cluster to the old one, after the switch
    #[arg(long)]
    reverse: bool,
    /// Stop writes of clients when both are the same, copy the last ones and end
    #[arg(long)]
    switch: bool,
    /// Compare both clusters and end
    #[arg(long, conflicts_with_all = ["switch", "reverse"])]
    verify: bool,
    /// Remove what the migration has stored in both clusters
    #[arg(long, conflicts_with_all = ["switch", "reverse", "verify"])]
    finish: bool,
    /// Delete or replace all other keys of the cluster that is written to
    #[arg(long)]
    overwrite: bool,
    /// Passwords for the copied users: a file with NAME:PASSWORD lines
    #[arg(long, value_name = "FILE")]
    passwords: Option<PathBuf>,
    /// Make passwords for users without one, and write them to this file
    #[arg(long, value_name = "FILE")]
    new_passwords: Option<PathBuf>,
    /// Turn authentication on at the new cluster when the switch is done
    #[arg(long, requires = "switch", conflicts_with = "reverse")]
    enable_auth: bool,
    /// The most operations of a transaction that the servers accept
    #[arg(long, value_name = "COUNT", default_value = "128")]
    max_txn_ops: usize,
    /// The CA certificates that sign the certificate of the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// The client's certificate for the old cluster (PEM)
    #[arg(long, value_name = "FILE")]
    from_cert: Option<PathBuf>,
    /// The key of this certificate (PEM)
    #[arg(long, value_name = "FILE")]
    from_key: Option<PathBuf>,
    /// Accept any certificate of the old cluster
    #[arg(long)]
    from_insecure_skip_tls_verify: bool,
    /// A user of the old cluster, or NAME:PASSWORD. Only `root` may copy everything
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,
    /// The password of this user
    #[arg(long, value_name = "PASSWORD")]
    from_password: Option<String>,
}

/// A migration in one direction.
struct Migration<'a> {
    context: &'a Context,
    source: &'a Cluster<'a>,
    target: &'a Cluster<'a>,
    status: &'a Status,
    leases: &'a LeaseMirror<'a>,
    passwords: Passwords,
    /// The maximum number of changes per transaction, which also stores the position.
    operations_max: usize,
    /// Whether to overwrite the target's keys with a one-time copy of all keys.
    may_overwrite: Cell<bool>,
    /// The number of this run.
    run: i64,
    /// Whether this run has blocked writes at the source.
    is_switching: Cell<bool>,
    /// Whether clients have written to the target.
    has_merged: Cell<bool>,
    /// The number of transactions allowed in flight.
    window: Cell<usize>,
}

/// Why copying has stopped.
enum Interruption {
    /// Resume from the position stored at the target.
    Again,
    /// The source has compacted history that the target still needs.
    Compacted,
    /// The target rejects writes because of an earlier switchover.
    ReadOnly,
    /// Another process copies in the other direction.
    OtherDirection,
    /// Another process copies in the same direction.
    OtherProcess,
    /// The migration cannot continue.
    Failed(CommandError),
}

impl From<RpcError> for Interruption {
    fn from(error: RpcError) -> Interruption {
        match error {
            error if is_temporary(&error) => Interruption::Again,
            error if is_compacted(&error) => Interruption::Compacted,
            error if is_rejected_as_read_only(&error) => Interruption::ReadOnly,
            error => Interruption::Failed(error.into()),
        }
    }
}

/// Runs the command.
pub async fn run(context: &Context, args: MigrateArgs) -> Result<(), CommandError> {
    let old_client = old_client(context, &args)?;
    let new_client = context.client().await?;
    let old = connect(context, &old_client).await?;
    // This fails without credentials or without permission to read everything.
    let last_run_of_old = last_run(&old).await.map_err(|error| {
        CommandError::failure(error.to_string())
            .with_hint(format!("the response of {}", old.name()))
            .with_hint("--from-user=root names the user of the old cluster who may read everything")
            .with_hint("nothing has changed")
    })?;
    let new = connect(context, new_client).await?;
    check_is_another(&old, &new).await?;
    if args.verify {
        return verification::verify(context, &old, &new).await;
    }
    if args.finish {
        let mut left = "nothing of it is left in the clusters".to_owned();
        for cluster in [&new, &old] {
            if !cluster.remove_own_keys().await? {
                left = format!("{} refuses writes, and keeps two keys of it", cluster.name());
            }
        }
        context.note(format_args!("the migration has ended: {left}"));
        return Ok(());
    }
    let passwords = Passwords {
        given: args.passwords.clone(),
        new: args.new_passwords.clone(),
        is_done: Cell::new(false),
    };
    passwords.check()?;
    let (source, target) = if args.reverse { (&new, &old) } else { (&old, &new) };
    let last_run = last_run_of_old.max(last_run(&new).await?);
    let status = Status::default();
    let leases = LeaseMirror::new(source, target, &status);
    let migration = Migration {
        context,
        source,
        target,
        status: &status,
        leases: &leases,
        passwords,
        operations_max: args.max_txn_ops.max(2) - 1,
        may_overwrite: Cell::new(args.overwrite),
        run: last_run + 1,
        is_switching: Cell::new(false),
        has_merged: Cell::new(false),
        window: Cell::new(WINDOW_MAX),
    };
    if args.overwrite {
        let question = format!("Delete or replace all other keys of {}?", target.name());
        if !context.confirm(&question)? {
            return Err(CommandError::failure("nothing changed"));
        }
    }
    if source.writes().await? == WriteAccess::Stopped {
        source.set_read_only(false).await?;
        context.note(format_args!("{} accepts writes again", source.name()));
    }
    let mut signals =
        StopSignals::new().map_err(|error| CommandError::io("cannot wait for signals", &error))?;
    let when_current = || {
        if !args.switch {
            context.note(next_steps(context, &args));
        }
    };
    let mut is_interrupted = false;
    let result = tokio::select! {
        result = migration.copy_for_ever() => result,
        result = leases.run() => result.map_err(CommandError::from),
        result = status.report(context, source, when_current) => result.map(|never| match never {}),
        result = migration.switch(args.enable_auth), if args.switch => result,
        _ = signals.next() => {
            is_interrupted = true;
            Err(interrupted(context, &args))
        }
    };
    match result {
        Err(error) if migration.is_switching.get() => {
            Err(error.with_hint(abandon_switch(source, is_interrupted).await))
        }
        result => result,
    }
}

/// Returns a hint about whether the source accepts writes after an incomplete switchover. Only an
/// interrupted switchover is undone: after a failure, another process may have taken over.
async fn abandon_switch(source: &Cluster<'_>, is_interrupted: bool) -> String {
    let name = source.name();
    let unblock = tokio::time::timeout(UNBLOCK_TIMEOUT, source.set_read_only(false));
    if is_interrupted && matches!(unblock.await, Ok(Ok(()))) {
        return format!("the switch was canceled: {name} accepts writes again");
    }
    format!(
        "{name} may still refuse writes: to unblock it, run this command again without --switch, \
         or run `callboard alarm disarm` against it"
    )
}

fn next_steps(context: &Context, args: &MigrateArgs) -> String {
    let again = |option: &str| again(context, args, option);
    if args.reverse {
        return format!(
            "the old cluster is current\n  to go back: {}",
            again(" --reverse --switch")
        );
    }
    format!(
        "both clusters are the same, and stay so while this runs\n  compare them: {}\n  change over:  {}\n  \
         then point the clients to the new cluster, and keep the old one current:\n                {}",
        again(" --verify"),
        again(" --switch"),
        again(" --reverse")
    )
}

fn interrupted(context: &Context, args: &MigrateArgs) -> CommandError {
    let command = again(context, args, if args.reverse { " --reverse" } else { "" });
    CommandError::new(ExitStatus::Interrupted, "interrupted")
        .with_hint(format!("this goes on from here: {command}"))
}

/// Returns the command line for the same clusters with a different option. That command prompts for
/// passwords.
fn again(context: &Context, args: &MigrateArgs, option: &str) -> String {
    let path = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let user = args.from_user.as_deref().map(|user| user.split(':').next().unwrap_or(user));
    let mut command = format!("migrate --from {}", shell_quoted(&args.from));
    for (name, value) in [
        ("cacert", path(&args.from_cacert)),
        ("cert", path(&args.from_cert)),
        ("key", path(&args.from_key)),
        ("user", user.map(str::to_owned)),
    ] {
        if let Some(value) = value {
            _ = write!(command, " --from-{name} {}", shell_quoted(&value));
        }
    }
    if args.from_insecure_skip_tls_verify {
        command += " --from-insecure-skip-tls-verify";
    }
    context.command_line(&(command + option))
}

async fn last_run(cluster: &Cluster<'_>) -> Result<i64, RpcError> {
    Ok(cluster.position().await?.0.map_or(0, |position| position.run))
}

fn ended(reason: &str) -> CommandError {
    CommandError::failure(format!("{reason}: this one ends"))
}

impl Migration<'_> {
    /// Copies all keys, then replicates each change, resuming after interruptions.
    async fn copy_for_ever(&self) -> Result<(), CommandError> {
        let mut is_compacted = false;
        loop {
            let Err(interruption) = self.copy(&mut is_compacted).await;
            match interruption {
                Interruption::Again => {}
                Interruption::Compacted => {
                    self.context.note(
                        "the source has compacted changes that are missing at the target: comparing all keys. \
                         They get new revisions",
                    );
                    is_compacted = true;
                }
                Interruption::ReadOnly => {
                    if self.allow_writes().await? {
                        return Ok(());
                    }
                }
                Interruption::OtherDirection => {
                    return Err(ended("a migration in the other direction has begun"));
                }
                Interruption::OtherProcess => {
                    return Err(ended("another process has begun to do the same"));
                }
                Interruption::Failed(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Makes the target writable again after a switchover. Returns `true` if instead the source is
    /// read-only and clients write to the target, in which case nothing is left to copy.
    async fn allow_writes(&self) -> Result<bool, CommandError> {
        let Migration { context, source, target, .. } = self;
        for cluster in [target, source] {
            if cluster.writes().await? == WriteAccess::Corrupt {
                let message = format!("{} has the alarm CORRUPT", cluster.name());
                return Err(CommandError::failure(message).with_hint(
                    "`callboard endpoint hashkv --cluster` shows which member differs",
                ));
            }
        }
        if target.writes().await? == WriteAccess::Stopped {
            target.set_read_only(false).await?;
            context.note(format_args!("{} accepts writes again", target.name()));
            return Ok(false);
        }
        let is_switched = source.writes().await? == WriteAccess::Stopped;
        if is_switched {
            context.note(format_args!(
                "clients write to {} since the switch: this migration has ended",
                target.name()
            ));
        }
        Ok(is_switched)
    }

    async fn copy(&self, is_compacted: &mut bool) -> Result<Infallible, Interruption> {
        let start = start::find_start(self).await?;
        self.leases.may_grant.set(true);
        if !self.passwords.is_done.get() {
            let copied = users::copy(self.context, self.source, self.target, &self.passwords).await;
            copied.map_err(|error| match error.server_error {
                Some(ServerErrorKind::Corrupt) => Interruption::ReadOnly,
                _ => Interruption::Failed(error),
            })?;
        }
        let (position, target_revision, unmerged_since) = match start {
            Start::Follow { position, target_revision, unmerged_since } if !*is_compacted => {
                (position, target_revision, unmerged_since)
            }
            _ => {
                let position = copying::copy_keys(self).await?;
                *is_compacted = false;
                let written_at = position.written_at;
                (position, written_at, None)
            }
        };
        Follower::new(self, position, target_revision, unmerged_since).run().await
    }

    /// Blocks client writes to the source once the target has nearly caught up, and returns when it
    /// has all changes.
    async fn switch(&self, is_auth_wanted: bool) -> Result<(), CommandError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(20);
        const CLOSE: i64 = 1000;
        let Migration { source, target, status, .. } = self;
        while !status.is_following((source.revision().await? - CLOSE).max(1)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.is_switching.set(true);
        source.set_read_only(true).await?;
        let revision = source.revision().await?;
        while !status.is_following(revision) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.leases.renew_all().await?;
        users::copy(self.context, source, target, &self.passwords).await?;
        let target_revision = target.revision().await?;
        if target_revision < revision {
            self.context.note(format_args!(
                "warning: {} is at revision {target_revision}, which is lower than {revision}: \
                 restart all clients that remember a revision, or their watches will miss changes",
                target.name()
            ));
        }
        if is_auth_wanted {
            target.call(AuthEnableRequest {}).await?;
        }
        let (source_name, target_name) = (source.name(), target.name());
        let writes = if source.accepts_writes().await? {
            "cannot refuse writes, as its version is too old: stop the clients there"
        } else {
            "refuses writes"
        };
        self.context.note(format_args!(
            "{target_name} has all changes up to revision {revision}: point the clients there. {source_name} {writes}"
        ));
        Ok(())
    }
}

/// Returns the client for the cluster given by `--from`.
fn old_client(context: &Context, args: &MigrateArgs) -> Result<Client, CommandError> {
    let mut settings = GlobalArgs {
        endpoints: args.from.split(',').map(|endpoint| endpoint.trim().to_owned()).collect(),
        context: None,
        user: None,
        password: None,
        cacert: None,
        cert: None,
        key: None,
        insecure_skip_tls_verify: false,
        discovery_srv: None,
        ..context.global.clone()
    };
    settings.endpoints.retain(|endpoint| !endpoint.is_empty());
    if settings.endpoints.is_empty() {
        return Err(CommandError::arguments("--from has no endpoint"));
    }
    if !args.from.contains([':', '/', '.', ',']) && args.from != "localhost" {
        settings.given = GivenOptions::default();
        settings.context = Some(args.from.clone());
        saved_contexts::complete(&mut settings, &context.environment)?;
    }
    settings.cacert = args.from_cacert.clone().or(settings.cacert);
    if args.from_cert.is_some() || args.from_key.is_some() {
        (settings.cert, settings.key) = (args.from_cert.clone(), args.from_key.clone());
    }
    settings.insecure_skip_tls_verify |= args.from_insecure_skip_tls_verify;
    if args.from_user.is_some() {
        (settings.user, settings.password) = (args.from_user.clone(), args.from_password.clone());
    }
    let (user, password) = (settings.user.as_deref(), settings.password.as_deref());
    let prompt = "Password of the old cluster: ";
    let credentials = password::credentials(context.program, user, password, prompt)?;
    Ok(Client::new(&settings, settings.endpoints.clone(), credentials)?)
}

/// Fails unless there is a cluster that serves the v3 API of etcd 3.2 or later.
async fn connect<'a>(
    context: &'a Context,
    client: &'a Client,
) -> Result<Cluster<'a>, CommandError> {
    let endpoint = client.endpoints().join(",");
    let response = client.call(StatusRequest {}, context.global.command_timeout()).await;
    let response = match response {
        Ok(response) => response,
        Err(error) => {
            let error = match version_over_http(context, client).await {
                Some(version) if version.starts_with(['0', '1', '2']) => CommandError::failure(
                    format!("{endpoint} is etcd {version}, which has no v3 API"),
                )
                .with_hint("`callboard migrate-v2` uses the v2 API"),
                Some(_) => error.into(),
                None => CommandError::from(error)
                    .with_hint(format!("is {endpoint} the client URL of an etcd 3 cluster?")),
            };
            return Err(error.with_hint("nothing has changed"));
        }
    };
    let mut numbers = response.version.split('.').map(|number| number.parse().unwrap_or(0));
    let version: (u32, u32) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if response.version.contains("etcd") || ((3, 0)..(3, 2)).contains(&version) {
        let message = format!("{endpoint} is etcd {}: 3.2 or later is needed", response.version);
        return Err(CommandError::failure(message).with_hint("nothing has changed"));
    }
    let id = response.header.unwrap_or_default().cluster_id;
    Ok(Cluster::new(context, client, id))
}

/// Queries the version in a way that all etcd releases support.
async fn version_over_http(context: &Context, client: &Client) -> Option<String> {
    let http = http_client::from_settings(&context.global).ok()?;
    let get = http_client::get(&http, &context.global, client.current_endpoint(), "/version");
    let response = tokio::time::timeout(Duration::from_secs(2), get).await.ok()?.ok()?;
    let version: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
    Some(version.get("etcdserver")?.as_str()?.to_owned())
}

/// Fails if both are the same cluster. A restored cluster can have the same ID, in which case a
/// lease is used to tell them apart.
async fn check_is_another(old: &Cluster<'_>, new: &Cluster<'_>) -> Result<(), CommandError> {
    if old.id != new.id {
        return Ok(());
    }
    let lease = new.call(LeaseGrantRequest { id: 0, ttl: 10 }).await?.id;
    let request = LeaseTimeToLiveRequest { id: lease, keys: false };
    let is_same = old.call(request).await.is_ok_and(|response| response.ttl > 0);
    new.call(LeaseRevokeRequest { id: lease }).await?;
    if is_same {
        let message = format!("{} and {} are the same cluster", old.name(), new.name());
        return Err(CommandError::arguments(message)
            .with_hint("--endpoints names the new cluster, and --from the old one"));
    }
    Ok(())
}
