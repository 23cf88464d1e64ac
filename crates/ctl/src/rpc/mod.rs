//! Connections to the members of a cluster: etcd's v3 API over gRPC, and the plain HTTP routes.

pub mod api;
pub mod client;
pub mod discovery;
mod encoded_call;
mod error;
pub mod http_client;
pub mod server_error;
mod single_frame;

pub use error::RpcError;
