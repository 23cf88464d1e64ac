//! One module per command.

mod alarm;
mod apply;
mod auth;
pub(crate) mod backup_compare;
pub(crate) mod backup_now;
pub(crate) mod backup_prefix;
mod check;
mod check_target;
mod clients;
mod cluster_version;
mod compaction;
mod context;
mod cp;
mod defrag;
mod del;
mod deployment;
mod diff;
mod doctor;
mod downgrade;
mod edit;
mod elect;
mod endpoint;
pub mod etcdutl;
mod export;
mod file_mode;
mod get;
mod history;
mod import;
mod lease;
mod lock;
mod log;
mod ls;
mod make_mirror;
mod member;
mod move_leader;
mod mv;
mod put;
mod register;
mod render;
mod revert;
mod role;
pub(crate) mod run;
mod services;
mod snapshot;
mod status;
mod top;
mod track;
mod tree;
mod txn;
mod usage;
mod user;
mod watch;
mod watchers;

use callboard_client::{context::Context, error::CommandError};
use callboard_common::activity::{REGISTER_AGENT, TOP_AGENT};
use futures_util::future::LocalBoxFuture;

/// A command with its arguments.
#[derive(clap::Subcommand, Debug)]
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
    Snapshot(snapshot::SnapshotArgs),
    MakeMirror(make_mirror::MakeMirrorArgs),
    Migrate(callboard_migrate::MigrateArgs),
    MigrateV2(callboard_migrate::MigrateV2Args),
    Downgrade(downgrade::DowngradeArgs),
    ClusterVersion(cluster_version::ClusterVersionArgs),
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
    Track(track::TrackArgs),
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

impl Command {
    /// Returns the agent of a command whose watches consume no changes.
    pub fn observer_agent(&self) -> Option<&'static str> {
        match self {
            Command::Top(_) => Some(TOP_AGENT),
            Command::Register(_) => Some(REGISTER_AGENT),
            _ => None,
        }
    }

    /// Returns the command's `--max-stale`.
    pub fn max_stale(&self) -> Option<std::time::Duration> {
        match self {
            Command::Render(args) => args.stale.max_stale,
            Command::Run(args) => args.stale.max_stale,
            Command::Watch(args) => args.stale.max_stale,
            _ => None,
        }
    }

    /// Whether the command runs until it is stopped, or runs a program that does.
    pub fn is_long_running(&self) -> bool {
        match self {
            Command::Render(args) => args.is_continuous(),
            Command::Elect(_)
            | Command::Lock(_)
            | Command::MakeMirror(_)
            | Command::Run(_)
            | Command::Watch(_) => true,
            _ => false,
        }
    }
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
        Command::Snapshot(args) => Box::pin(snapshot::run(context, args)),
        Command::MakeMirror(args) => Box::pin(make_mirror::run(context, args)),
        Command::Migrate(args) => callboard_migrate::run(context, args),
        Command::MigrateV2(args) => callboard_migrate::run_v2(context, args),
        Command::Downgrade(args) => Box::pin(downgrade::run(context, args)),
        Command::ClusterVersion(args) => Box::pin(cluster_version::run(context, args)),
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
        Command::Track(args) => Box::pin(track::run(context, args)),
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
