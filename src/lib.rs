//! Callboard: a linearizable key-value store for configuration and service discovery, built as
//! actors.
//!
//! Dependencies point one way: `types`, `command` ← `storage`, `wire` ← engines ← actors ←
//! `service` ← `http` ← `node` ← `setup` ← `cli`. ARCHITECTURE.md describes the modules.

pub mod actors;
mod audit_log;
pub mod backup_target;
pub mod cli;
pub mod clock;
pub mod command;
pub mod config;
pub mod freshness;
pub mod http;
pub mod identity;
pub mod memory;
pub mod metrics;
mod net;
mod node;
mod proxy;
pub mod published;
pub mod service;
mod setup;
pub mod startup;
pub mod storage;
mod systemd;
mod telemetry;
pub mod types;
mod unit_environment;
pub mod wire;

#[doc(inline)]
pub use callboard_common::tls;
