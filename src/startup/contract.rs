//! What startup exchanges with the machine that it runs on.

use std::{collections::BTreeSet, fmt, path::PathBuf};

use super::eligibility::{Awaited, EligibilityError};
use crate::{
    storage::mvcc::Member,
    types::{ClusterId, MemberId},
    wire::{
        rejoin::{RejoinRejection, RejoinRequest, RejoinResponse},
        report::PeerReport,
    },
};

/// The options that affect startup.
#[derive(Clone, Debug, Default)]
pub struct StartupOptions {
    /// This member, as its configuration describes it.
    pub own: Member,
    /// The random number with which this process responds on its peer port.
    pub process: u64,
    /// `auto-rejoin`.
    pub may_rejoin: bool,
    /// `force-new-cluster`.
    pub is_forced: bool,
    /// With `adopt-etcd-data`, the data directory. No empty cluster is founded in it.
    pub adopts_from: Option<PathBuf>,
}

/// The identity with which a member without data starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMembership {
    pub cluster: ClusterId,
    pub own: MemberId,
    /// The initial members of a new cluster. Empty for a member joining a running cluster, which
    /// gets the membership from the leader's snapshot.
    pub founders: Vec<Member>,
}

/// One round of queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The peer URLs from which to get reports.
    pub urls: BTreeSet<String>,
    /// A request to send to them too. Replies to an earlier, different one must be discarded.
    pub rejoin: Option<RejoinRequest>,
    /// What this member reports in the meantime. Without a report, it responds as busy.
    pub report: Option<PeerReport>,
    /// Why the last round was not enough. If this is set, the round begins after a delay.
    pub wait: Option<Wait>,
}

/// What a peer has said.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Report(PeerReport),
    /// It [cannot report](crate::wire::report::Busy).
    Busy,
    /// Its reply to the rejoin request.
    Reply(RejoinResponse),
}

/// What a member is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It has no data, and needs reports from these peers.
    Peers(Awaited, Vec<Member>),
    /// It cannot use its files, and needs reports from these peers.
    Replacement(Vec<Member>),
    /// Another cluster is in the way.
    OtherCluster(EligibilityError),
    /// The leader has not replaced it yet.
    Leader(RejoinRejection),
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Peers(awaited, _) => {
                write!(f, "this member has no data and is waiting for these peers {awaited}")
            }
            Wait::Replacement(_) => f.write_str(
                "this member cannot use its data and is waiting for these peers to replace it; \
                 start them",
            ),
            Wait::OtherCluster(error) => write!(
                f,
                "{error}. If the cluster is being rebuilt, empty the other data directories too; \
                 waiting"
            ),
            Wait::Leader(reason) => reason.fmt(f),
        }
    }
}

/// Why a member must not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The member has no data, and is not eligible to start.
    #[error(transparent)]
    Ineligible(EligibilityError),
    /// There is no data although `adopt-etcd-data` is set, and no cluster to join.
    #[error(
        "{} has no data to adopt, and no peer has any; check data-dir and its volume, or remove \
         adopt-etcd-data to found an empty cluster",
        .0.display()
    )]
    NothingToAdopt(PathBuf),
    /// The member has lost its data, and the leader will not replace it.
    #[error(
        "this member has lost its data and cannot rejoin automatically: {0}; correct its \
         configuration, or replace it with `callboard member replace`"
    )]
    Rejected(RejoinRejection),
    /// The member's files are corrupt or incomplete, and it is not replaced automatically.
    #[error("{cause}{}", .reason.map_or_default(|reason| format!("; {reason}")))]
    Unusable {
        /// The problem with the files.
        cause: String,
        /// `None` with `force-new-cluster`, which rules a replacement out.
        reason: Option<NotReplaced>,
    },
}

/// Why a member's files do not make way for a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReplaced {
    #[error("with --auto-rejoin, a cluster of three or more replaces it itself")]
    Disabled,
    #[error(
        "not rejoining: this is the second corruption within a day, so the disk is probably \
         failing; replace the disk"
    )]
    FailingDisk,
    #[error("not rejoining: no other member knows it as a current member")]
    Unknown,
    #[error("not rejoining: {0}")]
    Rejected(RejoinRejection),
}
