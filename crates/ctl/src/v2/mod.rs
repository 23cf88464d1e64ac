//! The `etcdctl` commands for the v2 API, selected with `ETCDCTL_API=2`.
//!
//! `commands` defines the command lines and `context` holds the options. The other modules
//! implement the commands.

mod auth;
mod commands;
mod context;
mod flags;
mod keys;
mod member_list;
mod members;
mod output;
mod response;
mod watch;

use std::{
    collections::HashMap,
    ffi::OsString,
    io::{self, Write as _},
    thread,
};

use self::{
    auth::GrantOrRevoke,
    commands::{Invocation, Usage},
    context::{V2CommandError, V2Context},
};

/// The stack size of the command's thread. Directories are read and printed recursively.
const STACK_BYTES: usize = 256 << 20;

/// Runs the command given by `args`, which excludes the binary name. Returns the exit status.
pub fn run(args: Vec<OsString>, environment: HashMap<OsString, OsString>) -> u8 {
    let Invocation { command, global, args } = match commands::find(args) {
        Ok(invocation) => invocation,
        Err(Usage { text, error, status }) => {
            _ = io::stdout().write_all(text.as_bytes());
            print_error(&error);
            return status;
        }
    };
    let command = move || {
        let context = V2Context::new(global, environment);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(async {
            tokio::select! {
                result = run_command(&context, &command, &args) => result,
                _ = tokio::signal::ctrl_c(), if is_endless(&command, &args) => Ok(()),
            }
        }))
    };
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(command);
    let result = thread
        .and_then(|thread| thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into())));
    match result {
        Ok(Ok(())) => 0,
        Ok(Err(V2CommandError { status, message })) => {
            print_error(&message);
            status
        }
        Err(error) => {
            print_error(&format!("cannot start: {error}"));
            1
        }
    }
}

fn print_error(message: &str) {
    if !message.is_empty() {
        _ = writeln!(io::stderr(), "{message}");
    }
}

/// Whether a command runs until interrupted, in which case interruption is not an error.
fn is_endless(command: &str, args: &flags::Parsed) -> bool {
    matches!(command, "watch" | "exec-watch") || args.is_on("forever")
}

async fn run_command(
    context: &V2Context,
    command: &str,
    args: &flags::Parsed,
) -> Result<(), V2CommandError> {
    match command {
        "backup" => Err(backup_unsupported()),
        "cluster-health" => members::cluster_health(context, args).await,
        "mk" => keys::mk(context, args).await,
        "mkdir" => keys::mkdir(context, args).await,
        "rm" => keys::rm(context, args).await,
        "rmdir" => keys::rmdir(context, args).await,
        "get" => keys::get(context, args).await,
        "ls" => keys::ls(context, args).await,
        "set" => keys::set(context, args).await,
        "setdir" => keys::setdir(context, args).await,
        "update" => keys::update(context, args).await,
        "updatedir" => keys::updatedir(context, args).await,
        "watch" => watch::watch(context, args).await,
        "exec-watch" => watch::exec_watch(context, args).await,
        "member list" => members::member_list(context, args).await,
        "member add" => members::member_add(context, args).await,
        "member remove" => members::member_remove(context, args).await,
        "member update" => members::member_update(context, args).await,
        "user add" => auth::user_add(context, args).await,
        "user get" => auth::user_get(context, args).await,
        "user list" => auth::user_list(context, args).await,
        "user remove" => auth::user_remove(context, args).await,
        "user grant" => auth::user_change(context, args, GrantOrRevoke::Grant).await,
        "user revoke" => auth::user_change(context, args, GrantOrRevoke::Revoke).await,
        "user passwd" => auth::user_passwd(context, args).await,
        "role add" => auth::role_add(context, args).await,
        "role get" => auth::role_get(context, args).await,
        "role list" => auth::role_list(context, args).await,
        "role remove" => auth::role_remove(context, args).await,
        "role grant" => auth::role_change(context, args, GrantOrRevoke::Grant).await,
        "role revoke" => auth::role_change(context, args, GrantOrRevoke::Revoke).await,
        "auth enable" => auth::switch(context, args, true).await,
        "auth disable" => auth::switch(context, args, false).await,
        _ => unreachable!("{command} is not in the table of commands"),
    }
}

/// Explains what to use instead of `backup`, which copies etcd's files.
fn backup_unsupported() -> V2CommandError {
    V2CommandError::new(
        "backup copies the files of etcd, and Callboard has others. Save a snapshot of the running server instead; it \
         has the data of both APIs:\n  ETCDCTL_API=3 etcdctl snapshot save FILE\nTo restore it:\n  \
         callboard restore --help\nTo copy the files of a stopped etcd, use its own etcdutl backup.",
    )
}
