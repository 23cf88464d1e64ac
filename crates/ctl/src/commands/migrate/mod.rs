//! `callboard migrate`: migrates a running etcd cluster to this one and keeps the two in sync until
//! clients have switched over.

mod account_sync;
mod accounts;
mod args;
pub(super) mod cluster;
pub(super) mod connection;
mod engine;
mod host;
mod passwords;
mod remote;
mod status;
mod users;
pub(super) mod v2_cluster;
pub(super) mod v2_store;
pub(super) mod v2_tree;
pub(super) mod verification;
mod watch;
mod write_access;

use std::{
    cell::{Cell, RefCell},
    time::Instant,
};

use rustix::process::Signal;

pub use self::args::MigrateArgs;
pub(super) use self::engine::position::POSITION_KEY;
use self::{
    account_sync::UserCopier,
    cluster::Cluster,
    engine::{
        Engine, Options, Status,
        contract::{Cluster as _, Error, Operation},
        position::MARK_KEY,
    },
    host::SystemHost,
    remote::Remote,
    users::{UserOptions, UserPlan},
    v2_store::V2Store,
    verification::Verification,
};
use crate::{
    context::Context,
    error::{CommandError, ExitStatus},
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
    let (status, host, idle) = (Status::default(), SystemHost::new(context), Status::default());
    let result = run_until_interrupted(context, &args, &mut old, &mut new, &status).await;
    let has_failed = result.is_err();
    let (at_old, at_new) = if args.reverse { (&idle, &status) } else { (&status, &idle) };
    let (old, new) = tokio::join!(
        write_access::settle(&old, &host, at_old, "old", has_failed),
        write_access::settle(&new, &host, at_new, "new", has_failed)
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
    status: &Status,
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
        result = Box::pin(execute(context, args, old, new, status)) => result,
    }
}

async fn execute<'a>(
    context: &Context,
    args: &MigrateArgs,
    old: &mut Cluster<'a>,
    new: &mut Cluster<'a>,
    status: &Status,
) -> Result<(), CommandError> {
    connection::connect(context, old).await.map_err(for_old_cluster)?;
    // This fails without credentials or without permission to read everything.
    old.revision().await.map_err(|error| {
        CommandError::failure(format!("{}: {error}", old.name()))
            .with_hint("pass --from-user=root, which can read everything in the old cluster")
            .with_hint("nothing was changed")
    })?;
    connection::connect(context, new).await?;
    let (old, new) = (&*old, &*new);
    connection::check_distinct(old, new).await?;
    let verification = Verification {
        old,
        new,
        has_v3: true,
        v2_store: V2Store::new(old, new, None),
        leaves_v2_keys: args.leave_v2_keys,
        enables_auth: args.enable_auth,
    };
    if args.verify {
        return verification.run(context).await;
    }
    if args.finish {
        if !args.force {
            check_uncopied_writes(context, &verification).await?;
        }
        return remove_own_keys(context, old, new).await;
    }
    let (source, target) = if args.reverse { (new, old) } else { (old, new) };
    let users = UserCopier {
        context,
        source,
        target,
        is_reverse: args.reverse,
        options: UserOptions {
            given: args.passwords.as_deref().map(passwords::read).transpose()?.unwrap_or_default(),
            generated_file: args.new_passwords.clone(),
            is_switch: args.switch,
            enables_auth: args.enable_auth,
        },
        verification,
        plan: RefCell::new((UserPlan::default(), Instant::now())),
        is_applied: Cell::new(false),
    };
    let options = Options {
        is_reverse: args.reverse,
        switch_timeout: args.switch.then_some(args.switch_timeout),
        may_overwrite: args.overwrite,
        operations_max: args.max_txn_ops.max(2),
    };
    let (from, to, host) = (Remote::new(source), Remote::new(target), SystemHost::new(context));
    let engine = Engine::new(&from, &to, &host, &users, options, status);
    let when_current = || {
        if !args.switch {
            context.note(args.next_steps(context));
        }
    };
    tokio::select! {
        result = Box::pin(engine.run()) => result?,
        result = status.report(context, source, when_current) => match result? {},
    }
    if args.switch && !args.reverse && users.verification.v2_store.is_used().await? {
        context.note(
            "warning: etcd still accepts writes to its v2 store, so keep its v2 clients stopped; \
             repeating this command or --finish reports any such writes",
        );
    }
    Ok(())
}

/// Fails if shutting down the old cluster would lose writes.
async fn check_uncopied_writes(
    context: &Context,
    verification: &Verification<'_>,
) -> Result<(), CommandError> {
    let Some(comparison) = Box::pin(verification.uncopied_writes()).await? else {
        context.note("not compared: the keys, because the clusters have no stored position");
        return Ok(());
    };
    comparison.check("cannot finish: the old cluster has changes that the new one lacks").map_err(
        |error| {
            CommandError::from(error)
                .with_hint("run the migration again to copy them, or pass --force to discard them")
        },
    )?;
    for line in comparison.details() {
        context.note(line);
    }
    Ok(())
}

fn for_old_cluster(error: CommandError) -> CommandError {
    error.for_other_cluster("from", "--from")
}

async fn remove_own_keys(
    context: &Context,
    old: &Cluster<'_>,
    new: &Cluster<'_>,
) -> Result<(), CommandError> {
    let mut outcome = "its bookkeeping keys were removed".to_owned();
    for remote in [new, old].map(Remote::new) {
        for key in [POSITION_KEY, MARK_KEY] {
            if remote.get(key.clone(), 0).await?.0.is_none() {
                continue;
            }
            match remote.commit(None, vec![Operation::set(key, None)]).await {
                Err(Error::Blocked) => {
                    outcome = format!("its bookkeeping keys remain in {}", remote.cluster.name());
                }
                result => _ = result?,
            }
        }
    }
    context.note(format_args!("the migration is finished; {outcome}"));
    Ok(())
}
