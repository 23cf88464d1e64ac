//! The simulator: a whole cluster in one thread, on virtual time, from one seed.
//!
//! `world` holds all state and runs the events. `member` contains the production drivers; `boot`
//! starts and stops them, `disk` schedules those that have a thread, `outputs` carries their
//! messages, and `replies` waits for their responses. Their environment consists of `network`,
//! `connections`, `clients`, `readers`, `watchers`, `streams`, `operator`, `faults`, `bootstrap`
//! and `older_disk`. `ledger` is the reference for the `invariants`. `refounding` is a second, smaller
//! world for clusters with two histories, `adoption` a third for a switch from etcd, and
//! `deployments` a fourth for jobs and the instances that apply their changes.
//! See docs/internals/simulation.md for usage.
#![allow(missing_docs, reason = "test code: it is public only for `seeds.rs` and `simulate.rs`")]

pub mod adoption;
pub mod backup;
mod boot;
mod bootstrap;
pub mod client_operations;
pub mod clients;
mod clones;
mod connections;
pub mod deployments;
mod disk;
mod end;
mod faults;
pub mod generated;
mod handshakes;
mod healing;
mod histories;
pub mod invariants;
mod leader_disk;
mod ledger;
mod machine;
mod member;
pub mod model;
mod network;
mod older_disk;
mod operator;
mod outputs;
pub mod plan;
mod random;
pub mod readers;
mod refounding;
pub mod replicas;
mod replies;
pub mod runner;
pub mod settings;
mod shrink;
mod streams;
mod trace;
mod users;
mod watchers;
mod world;
