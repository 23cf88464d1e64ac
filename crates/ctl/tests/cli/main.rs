//! Runs the client commands as processes against a server. One module for each topic.
//!
//! The program is the variable `CALLBOARD_BIN`, or else `callboard` in the folder of this build.

mod contexts;
mod documents;
mod folders;
mod history;
mod keys;
mod keys_in_programs;
mod leases;
mod members;
mod migrate;
mod migrate_v2;
mod mirror;
mod screens;
mod snapshots;
mod support;
mod users;
mod v2;
mod watches;
