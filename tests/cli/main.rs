//! Runs the client commands as processes against a server. One module for each topic.

mod activity;
mod connections;
mod contexts;
mod documents;
mod etcdctl_options;
mod expiring_keys;
mod folders;
mod harness;
mod hints;
mod history;
mod idle_proxies;
mod keys;
mod keys_in_programs;
mod leases;
mod members;
mod migrate;
mod migrate_v2;
mod mirror;
mod overload;
mod process_trees;
mod register;
mod running;
mod screens;
mod snapshots;
#[path = "../support/mod.rs"]
mod support;
mod templates;
mod users;
mod v2;
mod watches;
