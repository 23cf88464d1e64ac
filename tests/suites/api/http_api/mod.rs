//! The HTTP APIs of a member that runs in the test process, tested byte by byte over real sockets.
//! The expected responses come from etcd 3.4.23; only the numbers differ.

mod bad_input;
mod client;
mod connections;
mod freshness;
mod keys;
mod member;
mod members;
mod other_paths;
mod overtaken;
mod unknown_outcome;
mod watch_chunks;
mod watch_v3;
mod watch_v3_model;
mod watching;
mod websocket;
