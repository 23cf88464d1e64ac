//! RPC errors, with the messages that etcdctl prints for them.

use std::{path::PathBuf, time::Duration};

use callboard_common::{
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
    error_messages::DEADLINE_EXCEEDED,
    tls::TlsError,
};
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
        /// The user and the missing permission, if the server has explained a denial. etcd does
        /// not.
        denial: Option<String>,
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
    #[error("{DEADLINE_EXCEEDED}")]
    Timeout {
        /// The endpoints that were tried, each with what went wrong.
        attempts: Vec<(String, EndpointFailure)>,
        /// How long the command waited.
        after: Duration,
    },
    /// No endpoint could be reached, or the connection broke.
    #[error("{}", attempts.last().map_or("no endpoints available", |(_, cause)| &cause.message))]
    Unreachable {
        /// The endpoints that were tried, each with what went wrong.
        attempts: Vec<(String, EndpointFailure)>,
    },
    /// The connection broke before the response to a write arrived. The write may have been
    /// applied.
    #[error("{cause}")]
    Interrupted {
        endpoint: String,
        /// Why the connection broke.
        cause: String,
    },
    /// The connection options are invalid.
    #[error("{0}")]
    InvalidConfig(String),
}

/// What a failure says about the keys that a command has read earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// No member can serve the request, so those keys are the best that is known.
    Outage,
    /// The credentials or the permissions are no longer sufficient to read them.
    Denial,
}

/// Why a client cannot be created from the connection options.
#[derive(Debug, thiserror::Error)]
pub enum ClientConfigError {
    /// The list of endpoints is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    /// Only one of the client certificate and its key is given. The other path is empty. The
    /// message is etcdctl's.
    #[error(
        "KeyFile and CertFile must both be present[key: {}, cert: {}]",
        key.display(),
        cert.display()
    )]
    IncompleteKeyPair { cert: PathBuf, key: PathBuf },
    /// A certificate or key cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl From<ClientConfigError> for RpcError {
    fn from(error: ClientConfigError) -> RpcError {
        RpcError::InvalidConfig(error.to_string())
    }
}

/// Returns the failure of an endpoint that did not respond in time.
pub(super) fn no_response() -> EndpointFailure {
    EndpointFailureKind::NoResponse.with_message("no response")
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
    /// Creates the error for a rejection without further explanation.
    pub fn rejected(endpoint: &str, code: Code, message: String) -> RpcError {
        RpcError::Rejected { endpoint: endpoint.to_owned(), code, message, denial: None }
    }

    /// Creates the error for one endpoint that cannot be reached.
    pub fn unreachable(endpoint: &str, cause: EndpointFailure) -> RpcError {
        RpcError::Unreachable { attempts: vec![(endpoint.to_owned(), cause)] }
    }

    /// Creates the error for one endpoint that did not respond in time.
    pub fn no_response(endpoint: &str, after: Duration) -> RpcError {
        RpcError::Timeout { attempts: vec![(endpoint.to_owned(), no_response())], after }
    }

    /// Whether another endpoint, or the same one later, may accept the request. A write may already
    /// have been applied. All commands that retry decide with this.
    pub fn is_temporary(&self) -> bool {
        use ServerErrorKind::{Learner, TooManyRequests};
        match self {
            _ if matches!(self.server_error(), Some(Learner | TooManyRequests)) => true,
            RpcError::Unreachable { .. }
            | RpcError::Interrupted { .. }
            | RpcError::Timeout { .. } => true,
            RpcError::Rejected { code, .. } => matches!(
                code,
                Code::Unavailable | Code::Internal | Code::Cancelled | Code::DeadlineExceeded
            ),
            RpcError::Login { .. } | RpcError::InvalidConfig(_) => false,
        }
    }

    /// Whether retrying is pointless unless the options, the user or the permissions are changed.
    /// An error that is neither this nor temporary, such as an alarm, ends when an operator acts.
    pub fn is_permanent(&self) -> bool {
        use Code::{InvalidArgument, OutOfRange, PermissionDenied, Unauthenticated, Unimplemented};
        match self {
            _ if self.is_temporary() => false,
            RpcError::Rejected { code, .. } => {
                self.is(ServerErrorKind::NoUser)
                    || matches!(
                        code,
                        InvalidArgument
                            | OutOfRange
                            | PermissionDenied
                            | Unauthenticated
                            | Unimplemented
                    )
            }
            _ => true,
        }
    }

    /// Returns `None` if the error is neither an outage nor a denial.
    pub fn kind(&self) -> Option<FailureKind> {
        if let RpcError::Timeout { attempts, .. } | RpcError::Unreachable { attempts } = self
            && attempts.iter().any(|(_, cause)| cause.kind.is_access_denied())
        {
            return Some(FailureKind::Denial);
        }
        if self.is_temporary() || self.is(ServerErrorKind::Corrupt) {
            return Some(FailureKind::Outage);
        }
        let is_denial = matches!(self, RpcError::Login { .. })
            || matches!(self.code(), Some(Code::PermissionDenied | Code::Unauthenticated))
            || self.server_error().is_some_and(ServerErrorKind::is_denial);
        is_denial.then_some(FailureKind::Denial)
    }

    /// Returns the most recent cause. Unlike `Display`, it never hides one behind a timeout.
    pub fn cause(&self) -> String {
        match self {
            RpcError::Timeout { attempts, .. } => {
                attempts.last().map_or_else(|| self.to_string(), |(_, cause)| cause.to_string())
            }
            _ => self.to_string(),
        }
    }

    /// Whether the server no longer accepts the token, for example after a restart or a change to
    /// users.
    pub fn is_outdated_token(&self) -> bool {
        self.code() == Some(Code::Unauthenticated) || self.is(ServerErrorKind::OutdatedToken)
    }

    /// Returns the kind of error that the server reported, if it is a known one.
    pub fn server_error(&self) -> Option<ServerErrorKind> {
        match self {
            RpcError::Rejected { message, .. } | RpcError::Login { message, .. } => {
                ServerErrorKind::parse(message)
            }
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
