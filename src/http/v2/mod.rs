//! The v2 HTTP/JSON API, as served by etcd 3.4 with `--enable-v2`.

pub(crate) mod auth;
mod error;
mod event;
mod form;
pub(crate) mod headers;
pub(crate) mod keys;
pub mod media_type;
pub mod members;
pub mod params;
pub(crate) mod stats;
mod watch;
