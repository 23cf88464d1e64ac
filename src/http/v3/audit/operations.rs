//! Describes each v3 request for the audit log. A new RPC does not compile without an entry here.
//!
//! Only the fields named in an entry are logged; values, passwords and tokens never are.

use super::Auditable;
use crate::{
    audit_log::{AuditedKeys, AuditedOperation},
    command::prefix_range_end,
    http::v3::pb::{
        callboardpb::{
            AddReplicaRequest, ChangesRequest, ConfirmRequest, DifferencesRequest,
            ExpiringDirectoriesRequest, GetClusterVersionRequest, GetWriteLimitsRequest,
            ImportUserRequest, KeyWrite, ListTrackedRequest, ListTrialsRequest, OpenTrialRequest,
            PurgedKeysRequest, RaiseClusterVersionRequest, RaiseRevisionRequest,
            RevisionTimesRequest, RevokeTokenRequest, StoreCopyRequest, TrackRequest,
            UpdateTrialRequest, WriteKeysRequest, track_request, update_trial_request,
        },
        etcdserverpb::{
            AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
            AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
            AuthRoleListRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
            AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
            AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
            AuthUserRevokeRoleRequest, AuthenticateRequest, CompactionRequest, DefragmentRequest,
            DeleteRangeRequest, DowngradeRequest, HashKvRequest, HashRequest, LeaseGrantRequest,
            LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest,
            MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
            MoveLeaderRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest, StatusRequest,
            TxnRequest, WatchCreateRequest, alarm_request::AlarmAction,
            downgrade_request::DowngradeAction, request_op::Request,
        },
        v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest},
        v3lockpb::{LockRequest, UnlockRequest},
    },
};

/// Maximum depth to which nested transactions are examined. Deeper ones are rejected anyway.
const DEPTH_MAX: usize = 32;

macro_rules! operations {
    (only_reads: $only_reads:literal; $($request:ident $operation:expr;)*) => {
        $(impl Auditable for $request {
            fn operation(&self) -> AuditedOperation {
                let operation: fn(&$request) -> AuditedOperation = $operation;
                operation(self)
            }

            fn only_reads(&self) -> bool {
                $only_reads
            }
        })*
    };
}

operations! {
    only_reads: true;
    ExpiringDirectoriesRequest
        |r| AuditedOperation::rejections_only("expiring-directories").range(&r.key, &r.range_end);
    ChangesRequest |r| AuditedOperation::rejections_only("changes").key_or_prefix(&r.key, r.prefix);
    DifferencesRequest |r| AuditedOperation::rejections_only("differences").key_or_prefix(&r.key, r.prefix);
    RangeRequest |r| AuditedOperation::rejections_only("range").range(&r.key, &r.range_end);
    LeaseTimeToLiveRequest |r| AuditedOperation::rejections_only("lease-time-to-live").lease(r.id);
    LeaseLeasesRequest |_| AuditedOperation::rejections_only("lease-leases");
}

operations! {
    only_reads: false;
    PutRequest |r| AuditedOperation::of("put").key(&r.key).optional_lease(r.lease);
    DeleteRangeRequest |r| AuditedOperation::of("delete").range(&r.key, &r.range_end);
    CompactionRequest |r| AuditedOperation::of("compact").details("at", r.revision.to_string());
    LeaseGrantRequest |r| AuditedOperation::of("lease-grant").optional_lease(r.id).details("ttl", r.ttl.to_string());
    LeaseRevokeRequest |r| AuditedOperation::of("lease-revoke").lease(r.id);
    MemberAddRequest |r| AuditedOperation::of("member-add").details("peer_urls", r.peer_ur_ls.join(","));
    AddReplicaRequest |r| AuditedOperation::of("replica-add").details("peer_urls", r.peer_urls.join(","));
    MemberRemoveRequest |r| AuditedOperation::of("member-remove").member(r.id);
    MemberUpdateRequest
        |r| AuditedOperation::of("member-update").member(r.id).details("peer_urls", r.peer_ur_ls.join(","));
    MemberListRequest |_| AuditedOperation::rejections_only("member-list");
    MemberPromoteRequest |r| AuditedOperation::of("member-promote").member(r.id);
    AlarmRequest alarm;
    StatusRequest |_| AuditedOperation::rejections_only("status");
    DefragmentRequest |_| AuditedOperation::of("defragment");
    HashRequest |_| AuditedOperation::rejections_only("hash");
    HashKvRequest |_| AuditedOperation::rejections_only("hash-kv");
    RevisionTimesRequest |_| AuditedOperation::rejections_only("revision-times");
    GetWriteLimitsRequest |_| AuditedOperation::rejections_only("write-limits");
    WriteKeysRequest |r| batch("txn", &r.writes);
    OpenTrialRequest |r| batch("trial-open", &r.writes).trial(r.id);
    UpdateTrialRequest update_trial;
    ListTrialsRequest |r| AuditedOperation::rejections_only("trial-list").range(&r.key, &r.range_end);
    PurgedKeysRequest |_| AuditedOperation::rejections_only("purged-keys");
    ListTrackedRequest |_| AuditedOperation::rejections_only("track-list");
    ConfirmRequest |_| AuditedOperation::rejections_only("confirm");
    TrackRequest track;
    StoreCopyRequest |_| AuditedOperation::of("backup");
    RaiseRevisionRequest |r| AuditedOperation::of("raise-revision").details("to", r.revision.to_string());
    ImportUserRequest |r| AuditedOperation::of("user-import").details("name", &r.name);
    GetClusterVersionRequest |_| AuditedOperation::rejections_only("cluster-version");
    RaiseClusterVersionRequest |_| AuditedOperation::of("raise-cluster-version");
    MoveLeaderRequest |r| AuditedOperation::of("move-leader").member(r.target_id);
    DowngradeRequest |r| {
        let operation = AuditedOperation::of("downgrade").details("version", &r.version);
        AuditedOperation { is_logged: r.action() != DowngradeAction::Validate, ..operation }
    };
    AuthEnableRequest |_| AuditedOperation::of("auth-enable");
    AuthDisableRequest |_| AuditedOperation::of("auth-disable");
    AuthStatusRequest |_| AuditedOperation::rejections_only("auth-status");
    RevokeTokenRequest |_| AuditedOperation::of("revoke-token");
    AuthenticateRequest |r| AuditedOperation::of("authenticate").details("name", &r.name);
    AuthUserAddRequest |r| AuditedOperation::of("user-add").details("name", &r.name);
    AuthUserGetRequest |r| AuditedOperation::rejections_only("user-get").details("name", &r.name);
    AuthUserListRequest |_| AuditedOperation::rejections_only("user-list");
    AuthUserDeleteRequest |r| AuditedOperation::of("user-delete").details("name", &r.name);
    AuthUserChangePasswordRequest |r| AuditedOperation::of("user-change-password").details("name", &r.name);
    AuthUserGrantRoleRequest
        |r| AuditedOperation::of("user-grant-role").details("name", &r.user).details("role", &r.role);
    AuthUserRevokeRoleRequest
        |r| AuditedOperation::of("user-revoke-role").details("name", &r.name).details("role", &r.role);
    AuthRoleAddRequest |r| AuditedOperation::of("role-add").details("role", &r.name);
    AuthRoleGetRequest |r| AuditedOperation::rejections_only("role-get").details("role", &r.role);
    AuthRoleListRequest |_| AuditedOperation::rejections_only("role-list");
    AuthRoleDeleteRequest |r| AuditedOperation::of("role-delete").details("role", &r.role);
    AuthRoleGrantPermissionRequest |r| {
        let operation = AuditedOperation::of("role-grant-permission").details("role", &r.name);
        let Some(perm) = &r.perm else { return operation };
        let kind = perm.perm_type().as_str_name().to_ascii_lowercase();
        operation.range(&perm.key, &perm.range_end).details("permission", kind)
    };
    AuthRoleRevokePermissionRequest |r| {
        AuditedOperation::of("role-revoke-permission").details("role", &r.role).range(&r.key, &r.range_end)
    };
    LockRequest |r| AuditedOperation::of("lock").key(&r.name).optional_lease(r.lease);
    UnlockRequest |r| AuditedOperation::of("unlock").key(&r.key);
    CampaignRequest |r| AuditedOperation::of("campaign").key(&r.name).optional_lease(r.lease);
    ProclaimRequest |r| contender_operation("proclaim", r.leader.as_ref());
    LeaderRequest |r| AuditedOperation::rejections_only("leader").key(&r.name);
    ResignRequest |r| contender_operation("resign", r.leader.as_ref());
    SnapshotRequest |_| AuditedOperation::of("snapshot");
    WatchCreateRequest |r| AuditedOperation::rejections_only("watch").range(&r.key, &r.range_end);
}

impl AuditedOperation {
    /// Sets the key, or the range of the keys that begin with it.
    pub fn key_or_prefix(self, key: &[u8], is_prefix: bool) -> AuditedOperation {
        if is_prefix { self.range(key, &prefix_range_end(key)) } else { self.key(key) }
    }

    fn lease(self, id: i64) -> AuditedOperation {
        self.details("lease", format!("{id:x}"))
    }

    fn optional_lease(self, id: i64) -> AuditedOperation {
        if id == 0 { self } else { self.lease(id) }
    }

    fn trial(self, id: u64) -> AuditedOperation {
        self.details("trial", format!("{id:x}"))
    }

    fn member(self, id: u64) -> AuditedOperation {
        self.details("member", format!("{id:x}"))
    }
}

fn contender_operation(op: &'static str, leader: Option<&LeaderKey>) -> AuditedOperation {
    let operation = AuditedOperation::of(op);
    leader.map_or(operation.clone(), |leader| operation.key(&leader.key))
}

/// Describes a batch like the transaction that it becomes.
fn batch(op: &'static str, writes: &[KeyWrite]) -> AuditedOperation {
    let keys = writes.iter().map(|write| {
        AuditedKeys::new(if write.delete { "delete" } else { "put" }, &write.key, b"")
    });
    AuditedOperation { success_writes: keys.collect(), ..AuditedOperation::of(op) }
}

fn update_trial(request: &UpdateTrialRequest) -> AuditedOperation {
    let operation = match request.action() {
        update_trial_request::Action::Renew => AuditedOperation::rejections_only("trial-renew"),
        update_trial_request::Action::Accept => AuditedOperation::of("trial-accept"),
        update_trial_request::Action::Revert => AuditedOperation::of("trial-revert"),
    };
    operation.trial(request.id)
}

fn track(request: &TrackRequest) -> AuditedOperation {
    let key = &request.key;
    match request.action() {
        track_request::Action::Start => AuditedOperation::of("track")
            .key_or_prefix(key, true)
            .details("versions", request.versions_max.to_string()),
        track_request::Action::Stop => AuditedOperation::of("track-off").key_or_prefix(key, true),
        track_request::Action::Purge => AuditedOperation::of("track-purge").key(key),
        track_request::Action::DiscardFromLargest => {
            AuditedOperation::of("track-discard-from-largest")
        }
        track_request::Action::Limit => {
            AuditedOperation::of("track-limit").details("bytes", request.bytes_max.to_string())
        }
    }
}

fn alarm(request: &AlarmRequest) -> AuditedOperation {
    let op = match request.action() {
        AlarmAction::Get => return AuditedOperation::rejections_only("alarm-list"),
        AlarmAction::Activate => "alarm-activate",
        AlarmAction::Deactivate => "alarm-disarm",
    };
    AuditedOperation::of(op)
        .member(request.member_id)
        .details("alarm", request.alarm().as_str_name())
}

impl Auditable for TxnRequest {
    fn operation(&self) -> AuditedOperation {
        let mut operation = AuditedOperation::rejections_only("txn");
        collect_writes(&self.success, 0, &mut operation.success_writes);
        collect_writes(&self.failure, 0, &mut operation.failure_writes);
        operation.is_logged = !self.only_reads();
        operation
    }

    fn only_reads(&self) -> bool {
        branch_only_reads(&self.success, 0) && branch_only_reads(&self.failure, 0)
    }
}

/// Whether a branch is read-only. A branch that is nested too deeply counts as a write.
fn branch_only_reads(branch: &[RequestOp], depth: usize) -> bool {
    branch.iter().all(|op| match &op.request {
        Some(Request::RequestRange(_)) | None => true,
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        Some(Request::RequestTxn(inner)) => {
            depth < DEPTH_MAX
                && branch_only_reads(&inner.success, depth + 1)
                && branch_only_reads(&inner.failure, depth + 1)
        }
    })
}

/// Collects the keys that a branch may write, including both branches of nested transactions.
fn collect_writes(branch: &[RequestOp], depth: usize, keys: &mut Vec<AuditedKeys>) {
    if depth > DEPTH_MAX {
        return;
    }
    for op in branch {
        match &op.request {
            Some(Request::RequestPut(put)) => keys.push(AuditedKeys::new("put", &put.key, b"")),
            Some(Request::RequestDeleteRange(delete)) => {
                keys.push(AuditedKeys::new("delete", &delete.key, &delete.range_end));
            }
            Some(Request::RequestTxn(inner)) => {
                collect_writes(&inner.success, depth + 1, keys);
                collect_writes(&inner.failure, depth + 1, keys);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str) -> RequestOp {
        let put = PutRequest { key: key.into(), value: "secret".into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    #[test]
    fn a_transaction_lists_its_writes_without_values() {
        let inner = TxnRequest { success: vec![put("b")], ..TxnRequest::default() };
        let inner = RequestOp { request: Some(Request::RequestTxn(inner)) };
        let range = RequestOp { request: Some(Request::RequestRange(RangeRequest::default())) };
        let request = TxnRequest {
            success: vec![put("a"), range.clone(), inner],
            failure: vec![put("c")],
            ..TxnRequest::default()
        };
        let operation = request.operation();
        let keys = |parts: &[AuditedKeys]| parts.iter().map(|p| p.key.clone()).collect::<Vec<_>>();
        assert_eq!(keys(&operation.success_writes), [b"a", b"b"]);
        assert_eq!(keys(&operation.failure_writes), [b"c"]);
        assert!(operation.is_logged && !format!("{operation:?}").contains("secret"));
        let read_only = TxnRequest { success: vec![range], ..TxnRequest::default() };
        assert!(
            !read_only.operation().is_logged && read_only.only_reads() && !request.only_reads()
        );
    }

    #[test]
    fn passwords_are_not_logged() {
        let user = AuthUserAddRequest {
            name: "ann".to_owned(),
            password: "secret".to_owned(),
            hashed_password: "secret".to_owned(),
            ..AuthUserAddRequest::default()
        };
        let login = AuthenticateRequest { name: "ann".to_owned(), password: "secret".to_owned() };
        let change = AuthUserChangePasswordRequest {
            name: "ann".to_owned(),
            password: "secret".to_owned(),
            hashed_password: "secret".to_owned(),
        };
        for operation in [user.operation(), login.operation(), change.operation()] {
            let shown = format!("{operation:?}");
            assert!(
                operation.is_logged && shown.contains("ann") && !shown.contains("secret"),
                "{shown}"
            );
        }
    }
}
