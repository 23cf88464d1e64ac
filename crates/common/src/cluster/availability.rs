//! The reasons why a member cannot serve, each with the operator's next step.

/// Why a member cannot serve some or all requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    #[error("it is shutting down")]
    Stopping,
    #[error("its data differs from that of the other members")]
    Corrupt,
    #[error("it cannot write to its disk")]
    DiskUnwritable,
    #[error("it has no leader, and a peer has a different history")]
    DifferentHistory,
    #[error("the leader's log contradicts entries that it has committed")]
    ContradictsLeader,
    #[error("it has no leader, and lacks entries that were committed")]
    LacksCommitted,
    #[error("it has no leader, and runs at the peer URL of another member")]
    WrongPeerUrl,
    #[error("it has not received any data")]
    NoData,
    #[error("it is still catching up with the leader")]
    CatchingUp,
    #[error("it has rejoined as a learner, and has not regained its vote")]
    ReplacingVoter,
    #[error("it has no leader")]
    NoLeader,
    #[error("it is the leader, but cannot commit writes")]
    CannotCommit,
}

impl Unavailable {
    /// All reasons. A cause comes before its symptoms.
    pub const ALL: [Unavailable; 12] = [
        Self::Stopping,
        Self::Corrupt,
        Self::DiskUnwritable,
        Self::DifferentHistory,
        Self::ContradictsLeader,
        Self::LacksCommitted,
        Self::WrongPeerUrl,
        Self::NoLeader,
        Self::NoData,
        Self::CatchingUp,
        Self::ReplacingVoter,
        Self::CannotCommit,
    ];

    /// Returns the name in metrics, logs and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stopping => "stopping",
            Self::Corrupt => "corrupt",
            Self::DiskUnwritable => "disk_unwritable",
            Self::DifferentHistory => "different_history",
            Self::ContradictsLeader => "contradicts_leader",
            Self::LacksCommitted => "lacks_committed",
            Self::WrongPeerUrl => "wrong_peer_url",
            Self::NoData => "no_data",
            Self::CatchingUp => "catching_up",
            Self::ReplacingVoter => "replacing_voter",
            Self::NoLeader => "no_leader",
            Self::CannotCommit => "cannot_commit",
        }
    }

    /// Returns the reason with this name. A later release may have others.
    pub fn from_name(name: &str) -> Option<Unavailable> {
        Self::ALL.into_iter().find(|reason| reason.name() == name)
    }

    /// Returns what the operator of a replica should do.
    pub fn next_step_for_replica(self) -> &'static str {
        match self {
            Self::NoLeader => {
                "Check that the voters have a quorum, and that they and this replica reach each \
                 other's peer URLs. Behind NAT, a replica needs a tunnel"
            }
            reason => reason.next_step(),
        }
    }

    /// Returns what the operator should do.
    pub fn next_step(self) -> &'static str {
        match self {
            Self::Stopping => "Use another member",
            Self::Corrupt => "Replace it with `callboard member replace`",
            Self::DiskUnwritable => {
                "Its disk is full or has stalled, or its directory was moved. It recovers when the \
                 disk does"
            }
            Self::DifferentHistory | Self::ContradictsLeader => {
                "Each side may hold the only copy of its writes, so keep every data directory. Then \
                 choose one as described in \"Two histories\" in troubleshooting.md"
            }
            Self::LacksCommitted => {
                "Start the member with the newest data. If data directories were restored from older \
                 copies, only that member has the writes acknowledged since then"
            }
            Self::WrongPeerUrl => {
                "Check whether data directories or addresses were swapped, and start each member \
                 with its own"
            }
            Self::NoData | Self::CatchingUp | Self::ReplacingVoter => {
                "Wait, and do not stop other members. If this lasts, the leader cannot reach its \
                 peer URL, its disk or its link to the leader is too slow, or its log asks for a \
                 later release"
            }
            Self::NoLeader => "Start a quorum of the members, and check that they reach each other",
            Self::CannotCommit => {
                "No quorum has stored a write within the request timeout. Check the members' disks \
                 and the links between them"
            }
        }
    }
}
