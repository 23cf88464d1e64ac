//! Errors in determining the initial cluster for a member without data. Each message is a single
//! line.

use callboard_common::http1::FetchError;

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
        token: String,
        /// A description of the problem.
        reason: &'static str,
    },
    /// The discovery token's cluster is full and does not include this member.
    #[error("discovery token {token}: cluster is full: all {} members have registered", entries.len())]
    Full {
        token: String,
        /// The members' entries, each in the form `name=url,name=url`.
        entries: Vec<String>,
    },
    /// This member is already registered under the discovery token.
    #[error(
        "discovery token {token}: member {id:x} is already registered; each new cluster needs a new \
         token, and a member that has lost its data needs --auto-rejoin or `callboard member replace`"
    )]
    Duplicate { token: String, id: MemberId },
    /// A member's entry under the discovery token is invalid.
    #[error("discovery token {token}: entry {entry:?} {reason}")]
    Entry {
        token: String,
        entry: String,
        /// A description of the problem.
        reason: &'static str,
    },
    /// The discovery server rejected a request with a permanent error.
    #[error("discovery token {token}: the server responded with {status}: {body}")]
    Rejected {
        token: String,
        /// The HTTP status.
        status: u16,
        /// The start of the response body.
        body: String,
    },
    /// The discovery server's URL is unusable.
    #[error("discovery token {token}: {source}")]
    Client { token: String, source: FetchError },
    /// A certificate or key for discovery or peer connections is invalid.
    #[error(transparent)]
    Tls(#[from] crate::tls::TlsError),
    /// DNS discovery failed.
    #[error("discovery-srv {domain}: {reason}")]
    Dns {
        domain: String,
        /// The cause, on one line.
        reason: String,
    },
}
