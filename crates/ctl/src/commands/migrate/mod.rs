//! `callboard migrate`: migrates a running etcd cluster to this one and keeps the two in sync until
//! clients have switched over.

mod accounts;
mod alignment;
mod args;
mod changes;
mod cluster;
mod connection;
mod copying;
mod following;
mod leases;
mod merging;
mod migration;
mod operations;
mod pairs;
mod passwords;
mod replication;
mod start;
mod status;
mod switchover;
mod users;
mod verification;
mod watch;
mod write_access;

use std::cell::{Cell, RefCell};

use rustix::process::Signal;

pub use self::args::MigrateArgs;
use self::{
    cluster::Cluster,
    following::WINDOW_MAX,
    leases::LeaseMirror,
    migration::{Migration, Stage},
    status::Status,
    switchover::Switchover,
    users::{UserOptions, UserPlan},
};
use crate::{
    context::Context,
    error::{CommandError, ExitStatus},
    rpc::RpcError,
    system::signals::StopSignals,
};

/// Runs the command. Once the options have been accepted, every exit reports which cluster accepts
/// writes.
pub async fn run(context: &Context, args: MigrateArgs) -> Result<(), CommandError> {
    if args.switch_timeout.is_zero() {
        return Err(CommandError::arguments("--switch-timeout must be greater than 0"));
    }
    let (old_client, old_settings) =
        connection::old_client(context, &args).map_err(for_old_cluster)?;
    let mut old = Cluster::new(context, &old_client, &old_settings);
    let mut new = Cluster::new(context, context.client().await?, &context.global);
    let result = run_until_interrupted(context, &args, &mut old, &mut new).await;
    let has_failed = result.is_err();
    let (old, new) = tokio::join!(
        write_access::settle(&old, "old", has_failed),
        write_access::settle(&new, "new", has_failed)
    );
    match result {
        Err(error) if !error.message.is_empty() => Err(error.with_hint(old).with_hint(new)),
        result => {
            context.note(old);
            context.note(new);
            result
        }
    }
}

async fn run_until_interrupted<'a>(
    context: &Context,
    args: &MigrateArgs,
    old: &mut Cluster<'a>,
    new: &mut Cluster<'a>,
) -> Result<(), CommandError> {
    // The prompt comes first, because Ctrl-C cannot end it once the handlers are installed.
    if args.overwrite && !args.verify && !args.finish {
        let target = if args.reverse { old.name() } else { new.name() };
        if !context.confirm(&format!("Delete or replace the existing keys in {target}?"))? {
            return Err(CommandError::failure("nothing was changed"));
        }
    }
    let mut signals = StopSignals::all(&[Signal::INT, Signal::TERM])
        .map_err(|error| CommandError::io("cannot install signal handlers", &error))?;
    tokio::select! {
        biased;
        _ = signals.next() => {
            let error = CommandError::new(ExitStatus::Interrupted, "interrupted");
            if args.verify || args.finish {
                return Err(error);
            }
            Err(error.with_hint(format!("to resume replication: {}", args.resume_command(context))))
        }
        result = Box::pin(execute(context, args, old, new)) => result,
    }
}

async fn execute<'a>(
    context: &Context,
    args: &MigrateArgs,
    old: &mut Cluster<'a>,
    new: &mut Cluster<'a>,
) -> Result<(), CommandError> {
    connection::connect(context, old).await.map_err(for_old_cluster)?;
    // This fails without credentials or without permission to read everything.
    let old_run = last_run(old).await.map_err(|error| {
        CommandError::failure(format!("{}: {error}", old.name()))
            .with_hint("pass --from-user=root, which can read everything in the old cluster")
            .with_hint("nothing was changed")
    })?;
    connection::connect(context, new).await?;
    let (old, new) = (&*old, &*new);
    connection::check_distinct(old, new).await?;
    if args.verify {
        return verification::verify(context, old, new).await;
    }
    if args.finish {
        return remove_own_keys(context, old, new).await;
    }
    // A switchover must take precedence over a running migration that has not stored its number.
    let run = old_run.max(last_run(new).await?) + if args.switch { 2 } else { 1 };
    let (source, target) = if args.reverse { (new, old) } else { (old, new) };
    migrate(context, args, source, target, run).await
}

fn for_old_cluster(error: CommandError) -> CommandError {
    error.for_other_cluster("from", "--from")
}

async fn last_run(cluster: &Cluster<'_>) -> Result<i64, RpcError> {
    Ok(cluster.position().await?.0.map_or(0, |position| position.run))
}

async fn remove_own_keys(
    context: &Context,
    old: &Cluster<'_>,
    new: &Cluster<'_>,
) -> Result<(), CommandError> {
    let mut outcome = "its bookkeeping keys were removed".to_owned();
    for cluster in [new, old] {
        if !cluster.remove_own_keys().await? {
            outcome = format!("its bookkeeping keys remain in {}", cluster.name());
        }
    }
    context.note(format_args!("the migration is finished; {outcome}"));
    Ok(())
}

/// Replicates from `source` to `target`, and switches over if requested.
async fn migrate(
    context: &Context,
    args: &MigrateArgs,
    source: &Cluster<'_>,
    target: &Cluster<'_>,
    run: i64,
) -> Result<(), CommandError> {
    let user_options = UserOptions {
        given: args.passwords.as_deref().map(passwords::read).transpose()?.unwrap_or_default(),
        generated_file: args.new_passwords.clone(),
        is_switch: args.switch,
        enables_auth: args.enable_auth,
    };
    let status = Status::default();
    let leases = LeaseMirror::new(source, target, &status);
    let when_current = || {
        if !args.switch {
            context.note(args.next_steps(context));
        }
    };
    let mut background = Box::pin(async {
        tokio::select! {
            result = leases.run() => result.map_err(CommandError::from),
            result = status.report(context, source, when_current) => result,
        }
    });
    let users = tokio::select! {
        result = &mut background => match result? {},
        plan = Box::pin(UserPlan::make(context, source, target, &user_options)) => plan?,
    };
    let target_active_until = if source.unblock().await? { target.revision().await? } else { 0 };
    let migration = Migration {
        context,
        source,
        target,
        status: &status,
        leases: &leases,
        pending_users: RefCell::new(Some(users.clone())),
        operations_max: args.max_txn_ops.max(2) - 1,
        may_overwrite: Cell::new(args.overwrite),
        run,
        stage: Cell::new(Stage::Replicating),
        has_merged: Cell::new(false),
        is_contended: Cell::new(false),
        target_active_until: Cell::new(target_active_until),
        window: Cell::new(WINDOW_MAX),
        oversized_until: Cell::new(0),
    };
    if args.switch {
        let (user_options, timeout) = (&user_options, args.switch_timeout);
        let switchover = Switchover { migration: &migration, user_options, users, timeout };
        return Box::pin(switchover.run(background)).await;
    }
    tokio::select! {
        result = background => match result? {},
        result = Box::pin(replication::replicate(&migration)) => result,
    }
}
