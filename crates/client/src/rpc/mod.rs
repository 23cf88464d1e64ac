//! Connections to the members of a cluster: etcd's v3 API over gRPC, and the plain HTTP routes.

pub mod api;
pub mod client;
mod connect_error;
mod connection;
pub mod discovery;
mod encoded_call;
mod error;
mod etcdctl_log;
pub mod http_client;
mod pool;
pub mod server_error;
mod single_frame;
pub mod staleness;
mod status;
pub mod tls;

pub use connect_error::advice;
pub use error::{ClientConfigError, FailureKind, RpcError};
