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

/// Runs a command.
pub async fn run(context: &Context, command: Command) -> Result<(), CommandError> {
    match command {
        Command::Get(args) => get::run(context, args).await,
        Command::Put(args) => put::run(context, args).await,
        Command::Del(args) => del::run(context, args).await,
        Command::Txn(args) => txn::run(context, args).await,
        Command::Compaction(args) => compaction::run(context, args).await,
        Command::Watch(args) => watch::run(context, args).await,
        Command::Lease(args) => lease::run(context, args).await,
        Command::Lock(args) => lock::run(context, args).await,
        Command::Elect(args) => elect::run(context, args).await,
        Command::Member(args) => member::run(context, args).await,
        Command::Endpoint(args) => endpoint::run(context, args).await,
        Command::Alarm(args) => alarm::run(context, args).await,
        Command::Defrag(args) => defrag::run(context, args).await,
        Command::MoveLeader(args) => move_leader::run(context, args).await,
        Command::BackupNow(args) => backup_now::run(context, args).await,
        Command::BackupCompare(args) => backup_compare::run(context, args).await,
        Command::BackupRestorePrefix(args) => backup_prefix::run(context, args).await,
        Command::Snapshot(args) => snapshot::run(context, args).await,
        Command::MakeMirror(args) => make_mirror::run(context, args).await,
        Command::Migrate(args) => Box::pin(migrate::run(context, args)).await,
        Command::MigrateV2(args) => migrate_v2::run(context, args).await,
        Command::Downgrade(args) => downgrade::run(context, args).await,
        Command::Check(args) => check::run(context, args).await,
        Command::User(args) => user::run(context, args).await,
        Command::Role(args) => role::run(context, args).await,
        Command::Auth(args) => auth::run(context, args).await,
        Command::Ls(args) => ls::run(context, args).await,
        Command::Tree(args) => tree::run(context, args).await,
        Command::Cp(args) => cp::run(context, args).await,
        Command::Mv(args) => mv::run(context, args).await,
        Command::Edit(args) => edit::run(context, args).await,
        Command::History(args) => history::run(context, args).await,
        Command::Diff(args) => diff::run(context, args).await,
        Command::Revert(args) => revert::run(context, args).await,
        Command::Export(args) => export::run(context, args).await,
        Command::Import(args) => import::run(context, args).await,
        Command::Apply(args) => apply::run(context, args).await,
        Command::Render(args) => render::run(context, args).await,
        Command::Run(args) => run::run(context, args).await,
        Command::Register(args) => Box::pin(register::run(context, args)).await,
        Command::Services(args) => services::run(context, args).await,
        Command::Status(args) => status::run(context, args).await,
        Command::Doctor(args) => doctor::run(context, args).await,
        Command::Top(args) => top::run(context, args).await,
        Command::Clients(args) => clients::run(context, args).await,
        Command::Usage(args) => usage::run(context, args).await,
        Command::Watchers(args) => watchers::run(context, args).await,
        Command::Log(args) => log::run(context, &args),
        Command::Context(args) => context::run(context, args).await,
    }
}
