//! Newtypes for numbers that must not be confused: terms, log indexes, revisions, IDs and
//! timestamps.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// A Raft term; 0 before the first election.
    Term(u64)
);
number!(
    /// The position of an entry in the Raft log. The first is 1; 0 means none.
    Index(u64)
);
number!(
    /// A revision of the keyspace. As in etcd's v3 store, an empty store is at revision 1, and each
    /// change increments it. The v2 API exposes it as `X-Etcd-Index`.
    Revision(u64)
);
number!(
    /// A member ID, which never changes. Displayed in lowercase hexadecimal without padding.
    MemberId(u64)
);
number!(
    /// A cluster ID. Displayed in lowercase hexadecimal without padding.
    ClusterId(u64)
);
number!(
    /// The random ID of a data directory.
    DirectoryId(u64)
);
number!(
    /// A lease ID; 0 means none.
    LeaseId(i64)
);
number!(
    /// The ID of a trial, which its job chooses at random.
    TrialId(u64)
);
number!(
    /// A timestamp in nanoseconds since the Unix epoch. Log entries are stamped by the member that
    /// proposed them.
    UnixNanos(u64)
);

impl Revision {
    #[must_use]
    pub fn next(self) -> Revision {
        Revision(self.0 + 1)
    }
}

impl Index {
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }
}

impl fmt::LowerHex for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl fmt::LowerHex for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

/// A Callboard version: major, minor and patch. The default value sorts before all releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u16, pub u16, pub u16);

impl Version {
    /// The version of this binary.
    pub const CURRENT: Version = {
        const fn number(text: &str) -> u16 {
            let Ok(number) = u16::from_str_radix(text, 10) else { panic!("invalid version") };
            number
        }
        Version(
            number(env!("CARGO_PKG_VERSION_MAJOR")),
            number(env!("CARGO_PKG_VERSION_MINOR")),
            number(env!("CARGO_PKG_VERSION_PATCH")),
        )
    };

    /// The oldest release that can be in one cluster with this one. The handshake rejects earlier ones.
    pub const OLDEST_PEER: Version = Version(0, 10, 0);

    /// The first release that has [`ClusterVersion::LATEST`].
    pub const LATEST_CLUSTER_VERSION: Version = Version(0, 11, 0);

    /// Parses a version such as `0.10.0`. A pre-release is not accepted, because it may lack
    /// commands of the release.
    pub fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.trim().split('.').map(|number| number.parse().ok());
        let version = Version(numbers.next()??, numbers.next()??, numbers.next()??);
        numbers.next().is_none().then_some(version)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// The release whose rules all members follow when they apply entries. It is part of the replicated
/// state; see docs/internals/keyspace.md.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClusterVersion {
    /// The rules of all releases up to 0.4.0, which store no version.
    #[default]
    #[serde(rename = "0.4")]
    V0_4,
    /// A key and a directory at the same path are independent of each other.
    #[serde(rename = "0.5")]
    V0_5,
    /// The cluster can hold trials.
    #[serde(rename = "0.10")]
    V0_10,
    /// The continuous backup records its history, and `member/snap/db` is a directory.
    #[serde(rename = "0.11")]
    V0_11,
}

impl ClusterVersion {
    /// The newest version that this binary supports.
    pub const LATEST: ClusterVersion = ClusterVersion::V0_11;
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterVersion::V0_4 => "0.4",
            ClusterVersion::V0_5 => "0.5",
            ClusterVersion::V0_10 => "0.10",
            ClusterVersion::V0_11 => "0.11",
        })
    }
}

/// A reading of two clocks, because the wall clock can be set back, and the steady one stops while
/// the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    pub wall: UnixNanos,
    pub steady: UnixNanos,
}

impl Moment {
    /// Returns the time since `earlier`, by the clock that has advanced further.
    pub fn since(self, earlier: Moment) -> std::time::Duration {
        let by_wall = self.wall.0.saturating_sub(earlier.wall.0);
        std::time::Duration::from_nanos(by_wall.max(self.steady.0.saturating_sub(earlier.steady.0)))
    }
}

/// Identifies a client connection for as long as the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// Stands for the work that no single connection has asked for.
    pub const MEMBER: ConnectionId = ConnectionId(0);
}

/// The leader that a member knows, and the member's term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// `None` while no leader is known.
    pub leader: Option<MemberId>,
    pub term: Term,
}
