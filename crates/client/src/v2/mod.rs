//! A client for etcd's v2 API.

pub mod client;
pub mod node;
pub mod url;
