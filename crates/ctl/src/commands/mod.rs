//! One module per command.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod backup_compare;
pub mod backup_now;
pub mod backup_prefix;
pub mod check;
pub mod clients;
pub mod compaction;
pub mod context;
pub mod cp;
pub mod defrag;
pub mod del;
pub mod diff;
pub mod doctor;
pub mod downgrade;
pub mod edit;
pub mod elect;
pub mod endpoint;
pub mod etcdutl;
pub mod export;
pub mod get;
pub mod history;
pub mod import;
pub mod lease;
pub mod lock;
pub mod log;
pub mod ls;
pub mod make_mirror;
pub mod member;
pub mod migrate;
pub mod migrate_v2;
pub mod move_leader;
pub mod mv;
pub mod put;
pub mod register;
pub mod render;
pub mod revert;
pub mod role;
pub mod run;
pub mod services;
pub mod snapshot;
pub mod status;
pub mod top;
pub mod tree;
pub mod txn;
pub mod usage;
pub mod user;
pub mod watch;
pub mod watchers;

use futures_util::future::LocalBoxFuture;

use crate::{context::Context, error::CommandError};

/// A command with its arguments.
#[derive(clap::Subcommand, Debug)]
#[expect(missing_docs, reason = "each command is documented on its arguments")]
pub enum Command {
    Get(get::GetArgs),
    Put(put::PutArgs),
    Del(del::DelArgs),
    Txn(txn::TxnArgs),
    Compaction(compaction::CompactionArgs),
    // `watchers` and `usage` would make these abbreviations ambiguous.
    #[command(aliases = ["w", "wa", "wat", "watc"])]
    Watch(watch::WatchArgs),
    Lease(lease::LeaseArgs),
    Lock(lock::LockArgs),
    Elect(elect::ElectArgs),
    Member(member::MemberArgs),
    Endpoint(endpoint::EndpointArgs),
    Alarm(alarm::AlarmArgs),
    Defrag(defrag::DefragArgs),
    MoveLeader(move_leader::MoveLeaderArgs),
    #[command(hide = true, name = "backup-now")]
    BackupNow(backup_now::BackupNowArgs),
    #[command(hide = true)]
    BackupCompare(backup_compare::BackupCompareArgs),
    #[command(hide = true)]
    BackupRestorePrefix(backup_prefix::BackupPrefixArgs),
    Snapshot(snapshot::SnapshotArgs),
    MakeMirror(make_mirror::MakeMirrorArgs),
    Migrate(migrate::MigrateArgs),
    MigrateV2(migrate_v2::MigrateV2Args),
    Downgrade(downgrade::DowngradeArgs),
    Check(check::CheckArgs),
    #[command(aliases = ["u", "us"])]
    User(user::UserArgs),
    Role(role::RoleArgs),
    Auth(auth::AuthArgs),
    Ls(ls::LsArgs),
    Tree(tree::TreeArgs),
    Cp(cp::CpArgs),
    Mv(mv::MvArgs),
    Edit(edit::EditArgs),
    History(history::HistoryArgs),
    Diff(diff::DiffArgs),
    Revert(revert::RevertArgs),
    Export(export::ExportArgs),
    Import(import::ImportArgs),
    Apply(apply::ApplyArgs),
    Render(render::RenderArgs),
    Run(run::RunArgs),
    Register(register::RegisterArgs),
    Services(services::ServicesArgs),
    Status(status::StatusArgs),
    Doctor(doctor::DoctorArgs),
    Top(top::TopArgs),
    Clients(clients::ClientsArgs),
    Usage(usage::UsageArgs),
    Watchers(watchers::WatchersArgs),
    Log(log::LogArgs),
    Context(context::ContextArgs),
}

/// Each command's future is boxed, or they would all be inlined into one function that is slow to
/// compile.
pub fn run(context: &Context, command: Command) -> LocalBoxFuture<'_, Result<(), CommandError>> {
    match command {
        Command::Get(args) => Box::pin(get::run(context, args)),
        Command::Put(args) => Box::pin(put::run(context, args)),
        Command::Del(args) => Box::pin(del::run(context, args)),
        Command::Txn(args) => Box::pin(txn::run(context, args)),
        Command::Compaction(args) => Box::pin(compaction::run(context, args)),
        Command::Watch(args) => Box::pin(watch::run(context, args)),
        Command::Lease(args) => Box::pin(lease::run(context, args)),
        Command::Lock(args) => Box::pin(lock::run(context, args)),
        Command::Elect(args) => Box::pin(elect::run(context, args)),
        Command::Member(args) => Box::pin(member::run(context, args)),
        Command::Endpoint(args) => Box::pin(endpoint::run(context, args)),
        Command::Alarm(args) => Box::pin(alarm::run(context, args)),
        Command::Defrag(args) => Box::pin(defrag::run(context, args)),
        Command::MoveLeader(args) => Box::pin(move_leader::run(context, args)),
        Command::BackupNow(args) => Box::pin(backup_now::run(context, args)),
        Command::BackupCompare(args) => Box::pin(backup_compare::run(context, args)),
        Command::BackupRestorePrefix(args) => Box::pin(backup_prefix::run(context, args)),
        Command::Snapshot(args) => Box::pin(snapshot::run(context, args)),
        Command::MakeMirror(args) => Box::pin(make_mirror::run(context, args)),
        Command::Migrate(args) => Box::pin(migrate::run(context, args)),
        Command::MigrateV2(args) => Box::pin(migrate_v2::run(context, args)),
        Command::Downgrade(args) => Box::pin(downgrade::run(context, args)),
        Command::Check(args) => Box::pin(check::run(context, args)),
        Command::User(args) => Box::pin(user::run(context, args)),
        Command::Role(args) => Box::pin(role::run(context, args)),
        Command::Auth(args) => Box::pin(auth::run(context, args)),
        Command::Ls(args) => Box::pin(ls::run(context, args)),
        Command::Tree(args) => Box::pin(tree::run(context, args)),
        Command::Cp(args) => Box::pin(cp::run(context, args)),
        Command::Mv(args) => Box::pin(mv::run(context, args)),
        Command::Edit(args) => Box::pin(edit::run(context, args)),
        Command::History(args) => Box::pin(history::run(context, args)),
        Command::Diff(args) => Box::pin(diff::run(context, args)),
        Command::Revert(args) => Box::pin(revert::run(context, args)),
        Command::Export(args) => Box::pin(export::run(context, args)),
        Command::Import(args) => Box::pin(import::run(context, args)),
        Command::Apply(args) => Box::pin(apply::run(context, args)),
        Command::Render(args) => Box::pin(render::run(context, args)),
        Command::Run(args) => Box::pin(run::run(context, args)),
        Command::Register(args) => Box::pin(register::run(context, args)),
        Command::Services(args) => Box::pin(services::run(context, args)),
        Command::Status(args) => Box::pin(status::run(context, args)),
        Command::Doctor(args) => Box::pin(doctor::run(context, args)),
        Command::Top(args) => Box::pin(top::run(context, args)),
        Command::Clients(args) => Box::pin(clients::run(context, args)),
        Command::Usage(args) => Box::pin(usage::run(context, args)),
        Command::Watchers(args) => Box::pin(watchers::run(context, args)),
        Command::Log(args) => Box::pin(async move { log::run(context, &args) }),
        Command::Context(args) => Box::pin(context::run(context, args)),
    }
}
