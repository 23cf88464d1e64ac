//! RPC errors, with the messages that etcdctl prints for them.

use std::time::Duration;

use tonic::Code;

use super::server_error::ServerErrorKind;

/// Why an RPC failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RpcError {
    /// A server rejected the request.
    #[error("{}", go_message(*code, message))]
    Rejected {
        /// The endpoint that responded.
        endpoint: String,
        /// The gRPC code.
        code: Code,
        /// The server's message, like `etcdserver: requested lease not found`.
        message: String,
    },
    /// A server rejected the username or password.
    #[error("{message}")]
    Login {
        /// The endpoint that responded.
        endpoint: String,
        /// The server's message.
        message: String,
    },
    /// No response arrived in time.
    #[error("context deadline exceeded")]
    Timeout {
        /// The endpoints that were tried, each with what went wrong.
        attempts: Vec<(String, String)>,
        /// How long the command waited.
        after: Duration,
    },
    /// No endpoint could be reached, or the connection broke.
    #[error("{}", attempts.last().map_or("no endpoints available", |(_, cause)| cause))]
    Unreachable {
        /// The endpoints that were tried, each with what went wrong.
        attempts: Vec<(String, String)>,
    },
    /// The connection broke before the response to a write arrived. The write may have been
    /// applied.
    #[error("{cause}")]
    Interrupted {
        /// The endpoint.
        endpoint: String,
        /// Why the connection broke.
        cause: String,
    },
    /// The connection options are invalid.
    #[error("{0}")]
    Settings(String),
}

/// Formats a rejection as etcdctl does: errors unknown to its client include their code.
fn go_message(code: Code, message: &str) -> String {
    if message.starts_with("etcdserver: ") {
        return message.to_owned();
    }
    let code = if code == Code::Cancelled { "Canceled".to_owned() } else { format!("{code:?}") };
    format!("rpc error: code = {code} desc = {message}")
}

impl RpcError {
    /// Returns the kind of error that the server reported, if it is a known one.
    pub fn server_error(&self) -> Option<ServerErrorKind> {
        match self {
            RpcError::Rejected { message, .. } => ServerErrorKind::parse(message),
            _ => None,
        }
    }

    /// Whether the server reported this kind of error.
    pub fn is(&self, server_error: ServerErrorKind) -> bool {
        self.server_error() == Some(server_error)
    }

    /// Returns the gRPC code of a rejected request.
    pub fn code(&self) -> Option<Code> {
        match self {
            RpcError::Rejected { code, .. } => Some(*code),
            _ => None,
        }
    }
}
