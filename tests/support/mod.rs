//! Shared helpers for tests of real processes: starting a server, sending it requests, and
//! replaying golden conversations.
//!
//! Each directory in `tests/` that has a `main.rs` is a separate test binary and uses only some of
//! these helpers.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

pub mod bucket;
pub mod certs;
pub mod clock;
pub mod cluster;
pub mod diff;
pub mod etcd;
pub mod fake;
pub mod gate;
pub mod golden;
pub mod grpc;
pub mod http;
pub mod json;
pub mod links;
pub mod minio;
pub mod normal;
pub mod permissions;
pub mod process;
pub mod programs;
pub mod random;
pub mod recipes;
pub mod released;
pub mod script;
pub mod server;
pub mod tunnel;
