//! The Maintenance service. `Status` and `Snapshot` use only this member's published state.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;

use super::{
    ResponseStream, RpcHandlers,
    error::RpcError,
    pb::etcdserverpb::{
        AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
        DowngradeInfo, DowngradeRequest, DowngradeResponse, MoveLeaderRequest, MoveLeaderResponse,
        SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
        alarm_request::AlarmAction, downgrade_request::DowngradeAction,
    },
};
use crate::{
    actors::raft_node::TransferLeadership,
    command::{AlarmKind, Command},
    http::probes::{ETCD_VERSION, alarm_name},
    service::{
        access::{Access, Confirm},
        caller::RequestContext,
        jobs::JOBS,
        memory,
    },
    storage::{apply::Applied, etcd_db, mvcc::State, snapshot::SnapshotMeta, state_file},
    types::{Leadership, MemberId},
};

impl RpcHandlers {
    /// Lists alarms, raises one, or clears one.
    pub async fn alarm(
        &self,
        caller: &RequestContext,
        request: AlarmRequest,
    ) -> Result<AlarmResponse, RpcError> {
        let (action, alarm) = (
            AlarmAction::try_from(request.action).map_err(|_| RpcError::UnknownAlarm)?,
            AlarmType::try_from(request.alarm).map_err(|_| RpcError::UnknownAlarm)?,
        );
        if action == AlarmAction::Get {
            self.api.require_credentials(caller, Confirm::Always).await
        } else {
            self.api.require_root(caller, Confirm::Always).await
        }?;
        let alarms = match (action, alarm_kind(alarm)) {
            (AlarmAction::Get, kind) => {
                self.api.admin_read_index(caller).await?;
                let state = self.api.published.state.load();
                let raised = state.alarms().iter();
                let matching = raised.filter(|(_, raised)| kind.is_none_or(|kind| kind == *raised));
                matching.map(|&(member, kind)| alarm_member(member, kind)).collect()
            }
            (_, None) => Vec::new(),
            (action, Some(kind)) => {
                let (member, raised) =
                    (MemberId(request.member_id), action == AlarmAction::Activate);
                match self.api.propose(Command::Alarm { member, kind, raised }).await? {
                    Applied::Alarm { is_reported: true } => vec![alarm_member(member, kind)],
                    _ => Vec::new(),
                }
            }
        };
        Ok(AlarmResponse { header: self.header_now(), alarms })
    }

    /// Returns the status of this member.
    pub async fn status(
        &self,
        caller: &RequestContext,
        _request: StatusRequest,
    ) -> Result<StatusResponse, RpcError> {
        self.api.require_credentials(caller, Confirm::Briefly).await?;
        let published = &self.api.published;
        let state = published.state.load();
        let Leadership { leader, term } = published.raft.leadership();
        let no_leader = leader.is_none().then(|| RpcError::NoLeader.to_string());
        let alarms = state.alarms().iter().map(|(member, kind)| {
            // Matches the text format of etcd's message, including the trailing space.
            format!("memberID:{} alarm:{} ", member.0, alarm_name(*kind))
        });
        let errors = no_leader.into_iter().chain(alarms).collect();
        let own = state.membership().member(published.identity.member_id);
        let bytes = state.size_bytes() as i64;
        let quota = self.api.settings.quota_backend_bytes;
        Ok(StatusResponse {
            header: self.header(state.revision),
            version: ETCD_VERSION.to_owned(),
            // The quota counts no fragmentation, so the entire size is in use.
            db_size: bytes,
            db_size_in_use: bytes,
            leader: leader.map_or(0, |id| id.0),
            raft_index: published.raft.commit().0,
            raft_term: term.0,
            raft_applied_index: state.applied_index.0,
            errors,
            is_learner: own.is_some_and(|member| member.learner),
            storage_version: ETCD_VERSION.to_owned(),
            db_size_quota: quota.map_or(-1, |bytes| bytes as i64),
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// Returns the memory and disk space of compacted data, and erases purged values from the files.
    /// Continues if the client stops waiting.
    pub async fn defragment(
        &self,
        caller: &RequestContext,
        _request: DefragmentRequest,
    ) -> Result<DefragmentResponse, RpcError> {
        self.api.require_root(caller, Confirm::Briefly).await?;
        let api = Arc::clone(&self.api);
        let task = actix::spawn(async move {
            memory::defragment(&api).await?;
            memory::erase_purged_values(&api).await
        });
        task.await.map_err(|_| RpcError::Stopped)??;
        Ok(DefragmentResponse { header: None })
    }

    /// Transfers leadership to another voter and waits until it is the leader.
    pub async fn move_leader(
        &self,
        caller: &RequestContext,
        request: MoveLeaderRequest,
    ) -> Result<MoveLeaderResponse, RpcError> {
        /// Interval for polling the published leader.
        const POLL_INTERVAL: Duration = Duration::from_millis(5);
        self.api.require_root(caller, Confirm::Briefly).await?;
        let published = &self.api.published;
        if !published.is_leader() {
            return Err(RpcError::NotLeader);
        }
        let target = MemberId(request.target_id);
        if !published.state.load().membership().voters().any(|voter| voter == target) {
            return Err(RpcError::BadLeaderTransferee);
        }
        if target != published.identity.member_id {
            self.api.raft_node.transfer.do_send(TransferLeadership(Some(target)));
        }
        let transferred = async {
            while published.raft.leader() != Some(target) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let transferred =
            tokio::time::timeout(self.api.settings.request_timeout, transferred).await;
        transferred.map_err(|_| RpcError::TimeoutLeaderTransfer)?;
        Ok(MoveLeaderResponse { header: None })
    }

    /// Always fails: no version of etcd can read this member's data, so a downgrade is impossible.
    pub async fn downgrade(
        &self,
        caller: &RequestContext,
        request: DowngradeRequest,
    ) -> Result<DowngradeResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        self.api.read_index().await?;
        Err(match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Cancel) => RpcError::NoInflightDowngrade,
            Ok(_) if is_version(&request.version) => RpcError::InvalidDowngradeTargetVersion,
            Ok(_) => RpcError::WrongDowngradeVersionFormat,
            Err(_) => RpcError::UnknownMethod,
        })
    }

    /// Streams a database file that etcd's tools and `callboard restore` can read. It is generated
    /// on the blocking pool, only as fast as the client reads it.
    pub async fn snapshot(
        &self,
        caller: &RequestContext,
        _request: SnapshotRequest,
    ) -> Result<ResponseStream<SnapshotResponse>, RpcError> {
        self.api.require_root(caller, Confirm::Briefly).await?;
        let authorization =
            self.api.stream_authorization(self.api.stream_user(caller)?, Access::Root);
        let permit =
            JOBS.snapshots.try_enter(self.api.connection()).ok_or(RpcError::TooManyRequests)?;
        let state = self.api.published.state.load_full();
        let identity = &self.api.published.identity;
        let meta = state_file::meta_of(&state, identity.cluster_id, identity.member_id);
        // An estimate: the database is roughly the size of the in-memory state.
        let expected = state.size_bytes();
        let (parts, receiver) = mpsc::channel(QUEUED_PARTS_MAX);
        let timer = self.api.monitoring.metrics.client_snapshot_seconds.start_timer();
        tokio::task::spawn_blocking(move || {
            let _timer = timer;
            export(&meta, &state, &parts);
            drop(permit);
        });
        Ok(Box::pin(stream::unfold(Some((authorization, receiver, 0)), move |state| async move {
            let (authorization, mut receiver, sent) = state?;
            if let Err(error) = authorization.recheck().map_err(RpcError::from) {
                return Some((Err(error), None));
            }
            let (blob, remaining, more) = match receiver.recv().await {
                Some(SnapshotPart::Data(blob)) => {
                    let sent = sent + blob.len() as u64;
                    let remaining = expected.saturating_sub(sent).max(1);
                    (blob, remaining, Some((authorization, receiver, sent)))
                }
                Some(SnapshotPart::Sum(sum)) => (Bytes::copy_from_slice(&sum), 0, None),
                None => return Some((Err(RpcError::Stopped), None)),
            };
            let version = ETCD_VERSION.to_owned();
            let response =
                SnapshotResponse { header: None, remaining_bytes: remaining, blob, version };
            Some((Ok(response), more))
        })))
    }
}

/// Maximum number of snapshot parts queued for the client.
const QUEUED_PARTS_MAX: usize = 4;
/// Maximum size of a part, in bytes.
const PART_BYTES_MAX: usize = 64 << 10;

/// A part of a snapshot being sent to a client.
enum SnapshotPart {
    Data(Bytes),
    /// The checksum, which is the last part.
    Sum([u8; 32]),
}

/// Writes a snapshot to a channel. Blocks while the channel is full, and stops if the client
/// disconnects.
fn export(meta: &SnapshotMeta, state: &State, parts: &mpsc::Sender<SnapshotPart>) {
    let sum = etcd_db::export(meta, state, |bytes| {
        let is_closed = bytes.chunks(PART_BYTES_MAX).any(|chunk| {
            parts.blocking_send(SnapshotPart::Data(Bytes::copy_from_slice(chunk))).is_err()
        });
        if is_closed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if let Some(sum) = sum {
        _ = parts.blocking_send(SnapshotPart::Sum(sum)); // fails if the client disconnected
    }
}

/// Whether the text is a version such as `3.5` or `3.5.0`. A semver-style suffix is allowed.
fn is_version(text: &str) -> bool {
    let numbers = text.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<&str> = numbers.split('.').collect();
    let is_number = |part: &&str| {
        !part.is_empty() && part.len() < 10 && part.bytes().all(|b| b.is_ascii_digit())
    };
    (2..=3).contains(&parts.len()) && parts.iter().all(is_number)
}

fn alarm_kind(alarm: AlarmType) -> Option<AlarmKind> {
    match alarm {
        AlarmType::None => None,
        AlarmType::Nospace => Some(AlarmKind::NoSpace),
        AlarmType::Corrupt => Some(AlarmKind::Corrupt),
    }
}

fn alarm_member(member: MemberId, kind: AlarmKind) -> AlarmMember {
    let alarm = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: member.0, alarm: alarm.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_recognized() {
        for (text, expected) in [
            ("3.5.0", true),
            ("3.5", true),
            ("3.5.0-rc.1", true),
            ("3", false),
            ("", false),
            ("3.5.x", false),
            ("v3.5.0", false),
            ("3.5.0.0", false),
            ("3..0", false),
        ] {
            assert_eq!(is_version(text), expected, "{text:?}");
        }
    }
}
