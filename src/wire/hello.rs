//! The peer handshake: the HTTP headers that identify the connecting member, and their validation
//! by the accepting member. docs/internals/peer-protocol.md describes the full request.

use super::introduction::{Introduction, STORE};
use crate::types::{ClusterId, MemberId, Version};

/// The version of the peer protocol.
pub const PROTOCOL: u32 = 1;
/// The value of the `Upgrade` header.
pub const UPGRADE: &str = "callboard-peer";
pub const STREAM_PATH: &str = "/raft/stream";
/// The query of a request for [`STREAM_PATH`] that only tests whether an upgrade gets through.
pub const PROBE_QUERY: &str = "probe";
/// Opens a stream on which the accepting member sends, because it cannot connect to the caller.
pub const REVERSE_STREAM_PATH: &str = "/raft/reverse-stream";
/// Present in the request for a reverse stream if the caller has recorded the accepting member.
pub const RECORDED: &str = "X-Callboard-Recorded";

/// The cluster id, in lower-case hex.
pub const CLUSTER_ID: &str = "X-Callboard-Cluster-ID";
/// The same header in a response that rejects a connection. It proves that the rejection comes from
/// a cluster member.
pub const PROOF: &str = "x-callboard-cluster-id";
/// The id of the connecting member, in lower-case hex.
pub const FROM: &str = "X-Callboard-From";
/// The id of the member to connect to, in lower-case hex.
pub const TO: &str = "X-Callboard-To";
/// The protocol version, as a decimal number.
pub const PROTOCOL_VERSION: &str = "X-Callboard-Protocol";
/// The binary's version, which determines the commands that it supports.
pub const SERVER_VERSION: &str = "X-Callboard-Server-Version";
/// The peer URLs of the connecting member, separated by commas.
pub const PEER_URLS: &str = "X-Callboard-Peer-URLs";
/// See [`Hello::store_bytes_max`]; a decimal number.
pub const STORE_LIMIT: &str = "X-Callboard-Store-Limit";
/// See [`Hello::memory_bytes`]; a decimal number.
pub const MEMORY_LIMIT: &str = "X-Callboard-Memory-Limit";
/// The name of a connecting replica, by which a cluster that no longer lists it reports it.
pub const NAME: &str = "X-Callboard-Name";

/// The maximum length of the server version and of the URL list. Longer values are ignored.
const TEXT_MAX: usize = 4096;

/// The handshake that identifies a connecting member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub cluster: ClusterId,
    /// The connecting member.
    pub from: MemberId,
    /// The intended recipient. A different process may be listening at its address.
    pub to: MemberId,
    /// The protocol version; see [`PROTOCOL`].
    pub protocol: u32,
    /// The binary's version.
    pub server_version: String,
    /// The connecting member's peer URLs. A lagging member may not know a new member yet, even if
    /// that member is already the leader. These URLs allow it to respond.
    pub peer_urls: Vec<String>,
    /// The size of the store within which its history should stay, if it has the default history.
    pub store_bytes_max: Option<u64>,
    /// Its memory limit. `None` until an added member has held all the data.
    pub memory_bytes: Option<u64>,
    pub introduction: Introduction,
}

/// The membership status of a connecting peer, as known locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStanding {
    /// It is a member, or may be a new one: see [`Hello::peer_urls`].
    Member,
    /// It was removed from the cluster. Its id can never be used again.
    Removed,
    /// It is not a member.
    Unknown,
}

/// Why a connection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    #[error("header {name} is missing or malformed")]
    Header {
        /// The name of the header.
        name: &'static str,
    },
    /// The connecting member belongs to another cluster.
    #[error("this member is of cluster {own:x}, not {theirs:x}")]
    WrongCluster {
        /// The cluster of this member.
        own: ClusterId,
        /// The cluster in the handshake.
        theirs: ClusterId,
    },
    /// The handshake is for another member.
    #[error("this is member {own:x}, not {meant:x}")]
    NotAddressed {
        own: MemberId,
        /// The receiver in the handshake.
        meant: MemberId,
    },
    /// The protocol versions differ.
    #[error("this member speaks version {PROTOCOL} of the peer protocol, not {theirs}")]
    Protocol {
        /// The version in the handshake.
        theirs: u32,
    },
    /// The connecting member's release is older than [`Version::OLDEST_PEER`].
    #[error(
        "callboard {theirs} cannot be in one cluster with callboard {current}; install callboard \
         {oldest} or later on that member, and upgrade every member to {oldest} before any to {current}",
        current = Version::CURRENT,
        oldest = Version::OLDEST_PEER
    )]
    Outdated { theirs: Version },
    /// No member has this id.
    #[error("{from:x} is not a member of this cluster")]
    UnknownMember {
        /// The id in the handshake.
        from: MemberId,
    },
    #[error("member {from:x} was removed from this cluster")]
    RemovedMember {
        /// The connecting member.
        from: MemberId,
    },
    /// The two members have the same cluster ID, but different histories.
    #[error("this member has a different history under the same cluster ID")]
    DifferentHistory,
    /// The connecting replica is from before a restore or `force-new-cluster`. It keeps running.
    #[error(
        "the cluster was restored or recovered without this replica; add it again, as `callboard doctor` shows"
    )]
    Orphan,
    /// This member cannot tell yet whether the two have the same history.
    #[error("this member is starting")]
    Starting,
    /// The connecting member could not be recorded on disk, for this reason.
    #[error("cannot record the peer: {0}")]
    NotRecorded(String),
    /// The connecting member is recorded here, but not yet by a quorum.
    #[error("a new member must connect to a quorum first")]
    NotWitnessed,
}

impl HelloError {
    /// Returns the HTTP status of the response.
    pub fn status(&self) -> u16 {
        match self {
            HelloError::Header { .. } => 400,
            HelloError::WrongCluster { .. }
            | HelloError::NotAddressed { .. }
            | HelloError::Protocol { .. }
            | HelloError::Outdated { .. }
            | HelloError::Orphan
            | HelloError::DifferentHistory => 412,
            HelloError::Starting | HelloError::NotRecorded(_) | HelloError::NotWitnessed => 503,
            HelloError::UnknownMember { .. } => 403,
            HelloError::RemovedMember { .. } => 410,
        }
    }
}

impl Hello {
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let mut headers = vec![
            (CLUSTER_ID, format!("{:x}", self.cluster)),
            (FROM, format!("{:x}", self.from)),
            (TO, format!("{:x}", self.to)),
            (PROTOCOL_VERSION, self.protocol.to_string()),
            (SERVER_VERSION, self.server_version.clone()),
            (PEER_URLS, self.peer_urls.join(",")),
        ];
        headers.extend(self.store_bytes_max.map(|bytes| (STORE_LIMIT, bytes.to_string())));
        headers.extend(self.memory_bytes.map(|bytes| (MEMORY_LIMIT, bytes.to_string())));
        headers.extend(self.introduction.headers());
        headers
    }

    /// Reads the message from request headers. `header` returns the value of a header.
    /// [`SERVER_VERSION`], [`PEER_URLS`] and the limits may be missing.
    pub fn parse<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Result<Hello, HelloError> {
        let hex = |name: &'static str| {
            let digits = |text: &&str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
            let text = header(name).filter(digits);
            let number = text.and_then(|text| u64::from_str_radix(text, 16).ok());
            number.filter(|number| *number != 0).ok_or(HelloError::Header { name })
        };
        let text = |name| header(name).filter(|text| text.len() <= TEXT_MAX).unwrap_or_default();
        let protocol = header(PROTOCOL_VERSION)
            .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))
            .and_then(|text| text.parse().ok())
            .ok_or(HelloError::Header { name: PROTOCOL_VERSION })?;
        let urls = text(PEER_URLS).split(',').map(str::trim).filter(|url| !url.is_empty());
        let (cluster, from, to) = (hex(CLUSTER_ID)?, hex(FROM)?, hex(TO)?);
        let introduction = Introduction::parse(&header)
            .map_err(|malformed| HelloError::Header { name: malformed.0 })?;
        let Some(introduction) = introduction else {
            check_release(text(SERVER_VERSION))?; // the more useful reason, if it applies
            return Err(HelloError::Header { name: STORE });
        };
        Ok(Hello {
            cluster: ClusterId(cluster),
            from: MemberId(from),
            to: MemberId(to),
            protocol,
            server_version: text(SERVER_VERSION).to_owned(),
            peer_urls: urls.map(str::to_owned).collect(),
            store_bytes_max: text(STORE_LIMIT).parse().ok(),
            memory_bytes: text(MEMORY_LIMIT).parse().ok(),
            introduction,
        })
    }

    /// Decides whether the member `own` of `cluster` accepts the connection. `standing` is the
    /// connecting member's status. The protocol version is checked first, because a different
    /// version may use the other headers differently.
    pub fn accept(
        &self,
        cluster: ClusterId,
        own: MemberId,
        standing: PeerStanding,
    ) -> Result<(), HelloError> {
        if self.protocol != PROTOCOL {
            return Err(HelloError::Protocol { theirs: self.protocol });
        }
        if self.cluster != cluster {
            return Err(HelloError::WrongCluster { own: cluster, theirs: self.cluster });
        }
        if self.to != own {
            return Err(HelloError::NotAddressed { own, meant: self.to });
        }
        match standing {
            PeerStanding::Removed => Err(HelloError::RemovedMember { from: self.from }),
            PeerStanding::Unknown => Err(HelloError::UnknownMember { from: self.from }),
            PeerStanding::Member if self.from == own => {
                Err(HelloError::UnknownMember { from: self.from })
            }
            PeerStanding::Member => Ok(()),
        }
    }
}

/// Rejects a member whose [`Hello::server_version`] is known to be too old.
pub fn check_release(server_version: &str) -> Result<(), HelloError> {
    match Version::parse(server_version) {
        Some(theirs) if theirs < Version::OLDEST_PEER => Err(HelloError::Outdated { theirs }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: ClusterId(0x00c0_ffee),
            from: MemberId(0xa),
            to: MemberId(0xb),
            protocol: PROTOCOL,
            server_version: Version::CURRENT.to_string(),
            store_bytes_max: None,
            memory_bytes: None,
            peer_urls: vec!["http://a:2380".to_owned(), "http://a:2381".to_owned()],
            introduction: Introduction::default(),
        }
    }

    fn parse(headers: &[(&'static str, String)]) -> Result<Hello, HelloError> {
        Hello::parse(|name| headers.iter().find(|row| row.0 == name).map(|row| row.1.as_str()))
    }

    #[test]
    fn headers_are_written_and_parsed() {
        assert_eq!(parse(&hello().headers()), Ok(hello()));
        let mut required = hello().headers();
        required[4].0 = "";
        required[5].0 = "";
        let expected = Hello { server_version: String::new(), peer_urls: vec![], ..hello() };
        assert_eq!(parse(&required), Ok(expected));
    }

    #[test]
    fn errors_name_the_malformed_header() {
        for (at, bad) in [
            (0, ""),
            (0, "0"),
            (1, "+a"),
            (1, "xyz"),
            (2, "11111111111111111"),
            (3, "-1"),
            (3, "+1"),
            (3, "4294967296"),
        ] {
            let mut headers = hello().headers();
            headers[at].1 = bad.to_owned();
            let name = headers[at].0;
            assert_eq!(parse(&headers), Err(HelloError::Header { name }), "{bad}");
        }
    }

    #[test]
    fn releases_before_the_oldest_peer_are_rejected() {
        for version in [Version::OLDEST_PEER, Version::CURRENT] {
            assert_eq!(check_release(&version.to_string()), Ok(()));
        }
        let theirs = Version(0, Version::OLDEST_PEER.1 - 1, 9);
        assert_eq!(check_release(&theirs.to_string()), Err(HelloError::Outdated { theirs }));
    }

    #[test]
    fn a_handshake_without_an_introduction_is_rejected() {
        let theirs = Version(0, 0, 1);
        for (version, expected) in [
            (Version::CURRENT, HelloError::Header { name: STORE }),
            (theirs, HelloError::Outdated { theirs }),
        ] {
            let mut headers = Hello { server_version: version.to_string(), ..hello() }.headers();
            headers.retain(|(name, _)| *name != STORE);
            assert_eq!(parse(&headers), Err(expected));
        }
    }

    #[test]
    fn each_error_has_a_status_and_a_text() {
        let accept = |hello: Hello, standing| {
            let accepted = hello.accept(ClusterId(0x00c0_ffee), MemberId(0xb), standing);
            accepted.map_err(|error| (error.status(), error.to_string()))
        };
        let rejected = |status, text: &str| Err((status, text.to_owned()));
        let table = [
            (hello(), PeerStanding::Member, Ok(())),
            (
                Hello { protocol: 2, cluster: ClusterId(1), ..hello() },
                PeerStanding::Member,
                rejected(412, "this member speaks version 1 of the peer protocol, not 2"),
            ),
            (
                Hello { cluster: ClusterId(1), ..hello() },
                PeerStanding::Member,
                rejected(412, "this member is of cluster c0ffee, not 1"),
            ),
            (
                Hello { to: MemberId(0xc), ..hello() },
                PeerStanding::Removed,
                rejected(412, "this is member b, not c"),
            ),
            (hello(), PeerStanding::Unknown, rejected(403, "a is not a member of this cluster")),
            (
                hello(),
                PeerStanding::Removed,
                rejected(410, "member a was removed from this cluster"),
            ),
            (
                Hello { from: MemberId(0xb), ..hello() },
                PeerStanding::Member,
                rejected(403, "b is not a member of this cluster"),
            ),
        ];
        for (hello, standing, expected) in table {
            assert_eq!(accept(hello, standing), expected);
        }
    }
}
