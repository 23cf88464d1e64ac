//! The v2 HTTP/JSON API, as served by etcd 3.4 with `--enable-v2`.

pub mod auth;
pub mod error;
pub mod event;
pub mod form;
pub mod headers;
pub mod keys;
pub mod media_type;
pub mod members;
pub mod params;
pub mod stats;
pub mod watch;
