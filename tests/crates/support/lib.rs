//! Helpers for tests and benchmarks: running processes, members and clusters, sending them requests,
//! and replaying golden conversations.

pub mod bucket;
pub mod bursts;
pub mod busy_store;
pub mod certs;
pub mod clock;
pub mod cluster;
pub mod commands;
pub mod diff;
pub mod etcd;
pub mod examples;
pub mod fake;
pub mod gate;
pub mod golden;
pub mod grpc;
pub mod http;
pub mod json;
pub mod linearizable;
pub mod links;
pub mod matrix;
pub mod minio;
pub mod normal;
pub mod process;
pub mod programs;
pub mod random;
pub mod recipes;
pub mod released;
pub mod script;
pub mod server;
pub mod tunnel;
