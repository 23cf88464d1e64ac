//! Live migration from and to etcd: `callboard migrate` and `callboard migrate-v2`.
//!
//! The crate exports only the arguments and the entry point of each command. The entry points
//! return boxed futures, so that the commands are compiled here and not in the calling crate.
//!
//! `engine` makes the decisions of `migrate`; see docs/internals/migration-protocol.md.

mod account_sync;
mod accounts;
mod args;
mod cluster;
mod command;
mod connection;
mod engine;
mod host;
mod passwords;
mod remote;
mod status;
mod users;
mod v2_cluster;
mod v2_command;
mod v2_guests;
mod v2_store;
mod v2_tree;
mod verification;
mod watch;
mod write_access;

use callboard_client::{context::Context, error::CommandError};
use futures_util::future::LocalBoxFuture;

pub use self::{args::MigrateArgs, v2_command::MigrateV2Args};

/// Runs `callboard migrate`.
pub fn run(context: &Context, args: MigrateArgs) -> LocalBoxFuture<'_, Result<(), CommandError>> {
    Box::pin(command::run(context, args))
}

/// Runs `callboard migrate-v2`.
pub fn run_v2(
    context: &Context,
    args: MigrateV2Args,
) -> LocalBoxFuture<'_, Result<(), CommandError>> {
    Box::pin(v2_command::run(context, args))
}
