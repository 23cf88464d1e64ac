//! The v2 API: HTTP and JSON as etcd 3.4 serves it with `--enable-v2`.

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
