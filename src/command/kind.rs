//! Classifies commands for messages that must not reveal keys or values.

use super::{AuthChange, Command, TrialCommand, TrialOp, V2Op, V3Command, V3Op};

impl Command {
    /// The [kind](Command::kind) of all changes to users, roles and the authentication setting.
    pub const AUTH_KIND: &str = "user or role change";
    /// The kind of an entry without a command.
    pub const EMPTY_KIND: &str = "empty entry";

    /// Returns the name of the operation, such as `v3 put`.
    pub fn kind(&self) -> &'static str {
        match self {
            Command::V2(command) => match command.op {
                V2Op::Set(_) => "v2 set",
                V2Op::Create(_) | V2Op::CreateInOrder(_) => "v2 create",
                V2Op::Update(_) => "v2 update",
                V2Op::CompareAndSwap { .. } => "v2 compare-and-swap",
                V2Op::Delete { .. } => "v2 delete",
                V2Op::CompareAndDelete(_) => "v2 compare-and-delete",
            },
            Command::V3(command) => match command.op {
                V3Op::Put(_) => "v3 put",
                V3Op::DeleteRange(_) => "v3 delete",
                V3Op::Txn(_) => "v3 transaction",
                V3Op::Compact { .. } => "compaction",
                V3Op::LeaseGrant { .. } => "lease grant",
                V3Op::LeaseRevoke { .. } => "lease revocation",
                V3Op::LeaseExpire { .. } => "lease expiry",
                V3Op::LeaseCheckpoint { .. } => "lease checkpoint",
                V3Op::Auth(AuthChange::Login { .. }) => "login",
                V3Op::Auth(_) => Command::AUTH_KIND,
                V3Op::ReleaseContender { .. } => "lock release",
            },
            Command::Expire { .. } => "v2 expiry",
            Command::Compact { .. } => "automatic compaction",
            Command::PublishMember { .. } => "member startup",
            Command::Members(_) => "membership change",
            Command::RevokeToken { .. } => "token revocation",
            Command::Checkpoint => "corruption check",
            Command::Alarm { .. } => "alarm",
            Command::RaiseRevision { .. } => "revision bump",
            Command::RaiseClusterVersion
            | Command::RaiseClusterVersionV0_10
            | Command::RaiseClusterVersionV0_11 => "cluster version change",
            Command::Trial(command) => match command.op {
                TrialOp::Open(_) => "deployment",
                TrialOp::Renew => "trial renewal",
                TrialOp::Accept => "trial acceptance",
                TrialOp::Revert | TrialOp::Expire { .. } => "automatic revert",
            },
            Command::Track { .. } | Command::DiscardFromLargest { .. } => "tracking change",
        }
    }

    /// Returns whether the command leaves the revision unchanged in every state.
    pub fn keeps_revision(&self) -> bool {
        matches!(
            self,
            Command::Compact { .. }
                | Command::PublishMember { .. }
                | Command::Members(_)
                | Command::Checkpoint
                | Command::RevokeToken { .. }
                | Command::RaiseClusterVersion
                | Command::RaiseClusterVersionV0_10
                | Command::RaiseClusterVersionV0_11
                | Command::Trial(TrialCommand { op: TrialOp::Renew | TrialOp::Accept, .. })
                | Command::Track { .. }
                | Command::DiscardFromLargest { .. }
                | Command::Alarm { .. }
                | Command::V3(V3Command {
                    op: V3Op::Compact { .. }
                        | V3Op::LeaseGrant { .. }
                        | V3Op::LeaseCheckpoint { .. }
                        | V3Op::Auth(_),
                    ..
                })
        )
    }
}
