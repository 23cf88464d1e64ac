//! Tests that try very many cases or load a server: disk crashes at every step, and hostile clients.

#[allow(dead_code, reason = "the component tests use the rest")]
#[path = "../components/storage/common.rs"]
mod common;
mod corruption;
mod crash;
mod hostile_bytes;
mod hostile_clients;
mod recovery;
#[path = "../components/storage/start.rs"]
mod start;
mod v3_random_input;
mod watch_many;
