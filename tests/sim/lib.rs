//! The simulator: a whole cluster in one thread, on virtual time, from one seed.
//!
//! `world` holds everything and runs the events. `member` has the actors' drivers, which are the product's; `boot`
//! starts and stops them, `disk` decides when those with a thread run, `outputs` carries their messages, and `replies`
//! waits for theirs. `network`, `clients`, `watchers`, `streams`, `operator`, `faults`, `bootstrap` and `older_disk` surround them.
//! `ledger` is the truth that `invariants` compare with. docs/simulation.md tells how to use it.
#![allow(missing_docs, reason = "test code: it is public only for `seeds.rs` and `simulate.rs`")]

mod boot;
mod bootstrap;
pub mod client_operations;
pub mod clients;
mod connections;
mod disk;
mod end;
mod faults;
mod histories;
pub mod invariants;
mod ledger;
pub mod linearizable;
mod member;
pub mod model;
mod network;
mod older_disk;
mod operator;
mod outputs;
mod plan;
mod random;
mod replies;
pub mod runner;
pub mod settings;
mod shrink;
mod streams;
mod trace;
mod users;
mod watchers;
mod world;
