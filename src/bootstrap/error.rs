//! Errors of a member without data that cannot find out its cluster's members. Each message is one line.

use super::client::ClientError;
use crate::types::MemberId;

/// Why a member without data cannot start.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The initial cluster, or the result of discovery, does not contain this member.
    #[error("couldn't find local name {name:?} in the initial cluster configuration")]
    OwnNameMissing {
        /// The name of this member.
        name: String,
    },
    /// The discovery token has no valid cluster size.
    #[error("discovery token {token}: {reason}: its _config/size must be the number of members")]
    Size {
        /// The token.
        token: String,
        /// The problem.
        reason: &'static str,
    },
    /// The cluster of the discovery token is complete without this member.
    #[error("discovery token {token}: cluster is full: it has its {} members", entries.len())]
    Full {
        /// The token.
        token: String,
        /// The entries of its members, each `name=url,name=url`.
        entries: Vec<String>,
    },
    /// This member is registered at the discovery token already.
    #[error(
        "discovery token {token}: member {id:x} is registered already; each new cluster needs a new token"
    )]
    Duplicate {
        /// The token.
        token: String,
        /// The id of this member.
        id: MemberId,
    },
    /// The entry of a member at the discovery token is invalid.
    #[error("discovery token {token}: entry {entry:?} {reason}")]
    Entry {
        /// The token.
        token: String,
        /// The entry.
        entry: String,
        /// The problem.
        reason: &'static str,
    },
    /// The discovery server refuses a request permanently.
    #[error("discovery token {token}: the server answers {status}: {body}")]
    Refused {
        /// The token.
        token: String,
        /// The HTTP status.
        status: u16,
        /// The start of the response body.
        body: String,
    },
    /// The URL of the discovery server cannot be used.
    #[error("discovery token {token}: {source}")]
    Client {
        /// The token.
        token: String,
        /// The cause.
        source: ClientError,
    },
    /// A certificate or key for discovery or for other members is invalid.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    /// The members cannot be found by DNS.
    #[error("discovery-srv {domain}: {reason}")]
    Dns {
        /// The domain.
        domain: String,
        /// The cause, on one line.
        reason: String,
    },
}
