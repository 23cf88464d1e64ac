//! Callboard: a linearizable key-value store for configuration and service discovery, built as actors.
//!
//! Dependencies point one way: `types`, `command` ← `storage`, `wire` ← engines ← actors ← `http` ← `node` ← `cli`.
//! ARCHITECTURE.md describes the modules.

pub mod audit_log;
mod backup_target;
pub mod bootstrap;
pub mod cli;
pub mod config;
pub mod http;
pub mod net;
pub mod node;
pub mod proxy;
pub mod service;
pub mod telemetry;

#[doc(inline)]
pub use callboard_core::{
    actors, admission, clock, command, identity, metrics, published, storage, tls, types, wire,
};
