//! `callboard migrate`: migrates a running etcd cluster to this one and keeps the two in sync until
//! clients have switched over.

use std::{
    cell::{Cell, RefCell},
    time::Instant,
};

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    rpc::api::etcdserverpb::AuthRoleDeleteRequest,
    system::signals::StopSignals,
};
use rustix::process::Signal;

use crate::{
    account_sync::{Protection, UserCopier},
    accounts::ORIGINS_ROLE,
    args::MigrateArgs,
    cluster::V3Cluster,
    connection::{self, for_old_cluster},
    engine::{
        Engine, Options, Status,
        finishing::{check_retired, check_unused, finish},
        phase::State,
        position::Phase,
    },
    host::SystemHost,
    passwords,
    remote::Remote,
    users::{UserOptions, UserPlan},
    v2_store::V2Store,
    verification::{Verification, is_auth_enabled},
    write_access,
};

/// Runs the command. Once the options have been accepted, every exit reports which cluster accepts
/// writes.
pub async fn run(context: &Context, args: MigrateArgs) -> Result<(), CommandError> {
    if args.switch_timeout.is_zero() {
        return Err(CommandError::arguments("--switch-timeout must be greater than 0"));
    }
    let (old_client, old_settings) =
        connection::old_client(context, &args.old, false).map_err(for_old_cluster)?;
    let mut old = V3Cluster::new(context, &old_client, &old_settings);
    let mut new = V3Cluster::new(context, context.client().await?, &context.global);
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
    old: &mut V3Cluster<'a>,
    new: &mut V3Cluster<'a>,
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
    old: &mut V3Cluster<'a>,
    new: &mut V3Cluster<'a>,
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
    // Replication must not wait for a member that is down, because leases could expire meanwhile.
    if args.verify || args.switch || (args.finish && !args.force) {
        tokio::try_join!(connection::check_endpoints(old), connection::check_endpoints(new))?;
    }
    let verification = Verification {
        old,
        new,
        has_v3: true,
        v2_store: V2Store::new(old, new, None),
        leaves_v2_keys: args.leave_v2_keys,
        ignores_v2_passwords: args.ignore_v2_passwords,
        enables_auth: args.enable_auth,
    };
    if args.verify {
        return verification.run(context).await;
    }
    if args.finish {
        return end_migration(context, &verification, args.force).await;
    }
    let (source, target) = if args.reverse { (new, old) } else { (old, new) };
    // The alarm handler of these releases drops the layer that checks permissions (etcd#22386).
    if args.switch
        && !source.is_callboard
        && ((3, 3)..(3, 6)).contains(&source.version)
        && is_auth_enabled(source).await?
    {
        context.note(format_args!(
            "warning: while {} is blocked, it skips the permission checks for managing users, so \
             any user can become root\n  \
             to restore them, restart its members one at a time, start --reverse, or shut it down",
            source.name()
        ));
    }
    // The process must outlast a cutover that enables authentication.
    if let (false, None, Some(login)) =
        (args.switch, target.client().credentials(), source.client().credentials())
    {
        target.prepare_login(login.clone())?;
    }
    let users = UserCopier {
        context,
        source,
        target,
        protection: Protection::default(),
        allows_anonymous_access: args.allow_anonymous_access,
        options: UserOptions {
            given: args.passwords.as_deref().map(passwords::read).transpose()?.unwrap_or_default(),
            generated_file: args.new_passwords.clone(),
            is_switch: args.switch,
            is_reverse: args.reverse,
            enables_auth: args.enable_auth,
        },
        verification,
        plan: RefCell::new((UserPlan::default(), Instant::now())),
        is_applied: Cell::new(false),
        needs_early_auth: Cell::new(false),
    };
    let options = Options {
        is_reverse: args.reverse,
        switch_timeout: args.switch.then_some(args.switch_timeout),
        may_overwrite: args.overwrite,
        unblocked_cutover: args.unblock,
        keeps_extra: args.keep_extra,
        allows_lease_expiry: args.allow_lease_expiry,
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
    if args.switch && !args.reverse && target.is_callboard {
        // The role grants nothing, and usually does not exist.
        _ = target.try_call(AuthRoleDeleteRequest { role: ORIGINS_ROLE.to_owned() }).await;
    }
    if args.switch && !args.reverse && users.verification.v2_store.is_used().await? {
        context.note(
            "warning: etcd still accepts writes to its v2 store, so start v2 clients only with \
             the new endpoints; repeating this command or --finish reports any such writes",
        );
    }
    Ok(())
}

/// Runs `--finish`. Unless `is_forced`, it fails if shutting down a cluster would lose writes or
/// leases.
async fn end_migration(
    context: &Context,
    verification: &Verification<'_>,
    is_forced: bool,
) -> Result<(), CommandError> {
    let (old, new) = (Remote::new(verification.old), Remote::new(verification.new));
    let state = State::read(&old, &new).await?;
    let is_new_active = state.is_new_active == Some(true);
    if !is_forced {
        check_retired(state)?;
        let retired = if is_new_active { &old } else { &new };
        Box::pin(check_unused(retired, &SystemHost::new(context), state)).await?;
    }
    if !is_forced && state.phase != Phase::Finished {
        let mut comparison = Box::pin(verification.uncopied_writes(is_new_active)).await?;
        comparison
            .hint
            .get_or_insert("repeat these changes in the active cluster; --force discards them");
        comparison
            .check("cannot finish: the retired cluster may have changes that the other lacks")?;
        for line in comparison.details() {
            context.note(line);
        }
    }
    let active = finish(&old, &new).await?.cluster.name();
    context.note(format_args!(
        "the migration is finished; its bookkeeping keys were removed from {active}"
    ));
    Ok(())
}
