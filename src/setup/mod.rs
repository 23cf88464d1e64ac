//! `callboard setup`: describes a secure cluster in one directory, and keeps its hosts up to date.
//!
//! [`directory`] derives the members' files from the description. [`rollout`] takes them to the hosts,
//! where [`host`] installs them. The running cluster decides who is a member: see [`running_cluster`].
//!
//! Each subcommand is one exported function. Its command line is defined in `src/cli/setup/`.

mod admin;
mod apply;
mod client;
mod cluster;
mod connection;
mod console;
mod credentials;
mod directory;
mod files;
mod host;
mod logins;
mod member;
mod member_files;
mod names;
mod options;
mod protocol;
mod recovery_protocol;
mod renew;
mod replace_ca;
mod restore;
mod revoke;
mod rollout;
mod running_cluster;
mod take_over;
mod users;

pub use self::{
    admin::create_admin,
    apply::apply_directory,
    client::create_client,
    cluster::{NewCluster, create_cluster},
    console::Console,
    credentials::NewUser,
    directory::{BackupSettings, DirectorySelector},
    host::{LoadedSource, LocalBackup, LocalSource, install_member, run_agent},
    member::add_member,
    member_files::Port,
    recovery_protocol::BackupSelection,
    renew::renew_certificates,
    replace_ca::replace_authority,
    restore::restore_cluster,
    revoke::revoke_credentials,
    rollout::{Policy, Restart, RestoreRequest, RestoreSource, RolloutOptions, SnapshotFile},
    take_over::take_over_cluster,
};
