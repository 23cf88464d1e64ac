//! Formats a log entry as a line of JSON. Requests use the v3 API's JSON representation.

use callboard_client::local_data::LocalDataError;
use serde_json::{Value, json};

use crate::{
    command::{
        AuthChange, Command, CompareResult, CompareTarget, KeyRange, MemberChange, Permission,
        Proposal, TrackingChange, TrialCommand, TrialOp, TrialWrite, V2Command, V2Op, V2Write,
        V3Compare, V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
    },
    http::v3::pb::{
        authpb,
        etcdserverpb::{self as pb, compare, request_op::Request},
    },
    storage::wal::Entry,
    types::LeaseId,
};

/// Returns the line for an entry, without a newline. `uncertain` marks an entry that may
/// not have been committed.
pub(super) fn line(entry: &Entry, is_committed: bool) -> Result<String, LocalDataError> {
    let mut line = json!({ "index": entry.index, "term": entry.term });
    if !is_committed {
        line["uncertain"] = true.into();
    }
    let encoded = entry.proposal();
    if !encoded.is_empty() {
        let proposal = Proposal::decode(encoded)
            .map_err(|error| LocalDataError::Entry(entry.index.0, error.into()))?;
        let time = jiff::Timestamp::from_nanosecond(proposal.time.0.into());
        line["time"] = time.map_or(Value::Null, |time| time.to_string().into());
        line["member"] = format!("{:x}", proposal.member).into();
        if let Some(user) = proposal.command.user() {
            line["user"] = user.into();
        }
        let keys = changed_keys(&proposal.command);
        if !keys.is_empty() {
            line["keys"] = keys.into();
        }
        line["request"] = request(proposal.command);
    }
    Ok(line.to_string())
}

/// Returns the keys that a command may change, in readable form. `/app/*` stands for all keys with
/// the prefix `/app/`.
fn changed_keys(command: &Command) -> Vec<String> {
    match command {
        Command::V2(command) => vec![readable(&command.path)],
        Command::V3(command) => match &command.op {
            V3Op::Put(put) => vec![readable(&put.key)],
            V3Op::DeleteRange(delete) => vec![readable_range(&delete.keys)],
            V3Op::Txn(txn) => txn_keys(txn),
            V3Op::ReleaseContender { key, .. } => vec![readable(key)],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

fn txn_keys(txn: &V3Txn) -> Vec<String> {
    let mut keys = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            V3RequestOp::Range(_) => {}
            V3RequestOp::Put(put) => keys.push(readable(&put.key)),
            V3RequestOp::DeleteRange(delete) => keys.push(readable_range(&delete.keys)),
            V3RequestOp::Txn(txn) => keys.extend(txn_keys(txn)),
        }
    }
    keys.sort();
    keys.dedup();
    keys
}

fn readable(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}

fn readable_range(keys: &KeyRange) -> String {
    let key = readable(&keys.key);
    if keys.is_one() {
        key
    } else if keys.range_end[..] == crate::command::prefix_range_end(&keys.key)[..] {
        format!("{key}*")
    } else {
        format!("{key}..{}", readable(&keys.range_end))
    }
}

/// Returns the request, tagged with its kind as named in etcd's `InternalRaftRequest`.
fn request(command: Command) -> Value {
    match command {
        Command::V2(command) => json!({ "v2": v2_request(command) }),
        Command::V3(command) => v3_request(command.op),
        Command::Expire { leases } => json!({ "lease_expire": { "IDs": lease_ids(&leases) } }),
        Command::Compact { revision } => compaction(revision.0 as i64),
        Command::PublishMember { id, name, client_urls } => json!({
            "cluster_member_attr_set": {
                "member_ID": id.to_string(),
                "member_attributes": { "name": name, "client_urls": client_urls },
            }
        }),
        Command::Members(change) => member_request(change),
        Command::RaiseRevision { revision, .. } => {
            json!({ "raise_revision": { "revision": revision.to_string() } })
        }
        Command::RaiseClusterVersion => json!({ "cluster_version_set": { "ver": "0.5" } }),
        Command::RaiseClusterVersionV0_10 => json!({ "cluster_version_set": { "ver": "0.10" } }),
        Command::RaiseClusterVersionV0_11 => json!({ "cluster_version_set": { "ver": "0.11" } }),
        Command::Trial(TrialCommand { id, op, .. }) => {
            let mut request = trial_request(op);
            request["ID"] = id.to_string().into();
            json!({ "trial": request })
        }
        Command::Track { change, .. } => json!({ "track": tracking_request(&change) }),
        Command::DiscardFromLargest { .. } => {
            json!({ "track": { "action": "DISCARD_FROM_LARGEST" } })
        }
        Command::RevokeToken { .. } => json!({ "revoke_token": {} }),
        Command::Checkpoint => json!({ "checkpoint": {} }),
        Command::Alarm { member, kind, raised } => json!({
            "alarm": {
                "action": if raised { "ACTIVATE" } else { "DEACTIVATE" },
                "memberID": member.to_string(),
                "alarm": match kind {
                    crate::command::AlarmKind::NoSpace => "NOSPACE",
                    crate::command::AlarmKind::Corrupt => "CORRUPT",
                },
            }
        }),
    }
}

fn tracking_request(change: &TrackingChange) -> Value {
    match change {
        TrackingChange::Start { prefix, versions } => {
            json!({ "action": "START", "prefix": readable(prefix), "versions_max": versions })
        }
        TrackingChange::Stop { prefix } => json!({ "action": "STOP", "prefix": readable(prefix) }),
        TrackingChange::Purge { key } => json!({ "action": "PURGE", "key": readable(key) }),
        TrackingChange::Limit { bytes } => json!({ "action": "LIMIT", "bytes_max": bytes }),
    }
}

fn trial_request(op: TrialOp) -> Value {
    let write = |write: TrialWrite| {
        let mod_revision = write.mod_revision.to_string();
        json!({ "put": put(write.put), "delete": write.is_deletion, "mod_revision": mod_revision })
    };
    match op {
        TrialOp::Open(change) => json!({
            "action": "OPEN",
            "writes": change.writes.into_iter().map(write).collect::<Vec<_>>(),
            "replaces": change.replaces.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "kept_keys": change.kept_keys.iter().map(|key| readable(key)).collect::<Vec<_>>(),
        }),
        TrialOp::Renew => json!({ "action": "RENEW" }),
        TrialOp::Accept => json!({ "action": "ACCEPT" }),
        TrialOp::Revert => json!({ "action": "REVERT" }),
        TrialOp::Expire { .. } => json!({ "action": "EXPIRE" }),
    }
}

fn lease_ids(leases: &[LeaseId]) -> Vec<String> {
    leases.iter().map(ToString::to_string).collect()
}

fn compaction(revision: i64) -> Value {
    json!({ "compaction": pb::CompactionRequest { revision, physical: false } })
}

fn member_request(change: MemberChange) -> Value {
    match change {
        MemberChange::Add { id, peer_urls, learner, .. } => json!({
            "member_add": { "ID": id.to_string(), "peerURLs": peer_urls, "isLearner": learner }
        }),
        MemberChange::Promote { id } => json!({ "member_promote": { "ID": id.to_string() } }),
        MemberChange::Remove { id } => json!({ "member_remove": { "ID": id.to_string() } }),
        MemberChange::Update { id, peer_urls } => {
            json!({ "member_update": { "ID": id.to_string(), "peerURLs": peer_urls } })
        }
    }
}

fn v2_request(command: V2Command) -> Value {
    let write = |write: V2Write| {
        json!({
            "dir": write.dir,
            "value": readable(&write.value),
            "ttl": write.ttl,
            "refresh": write.refresh,
        })
    };
    let condition = |compare: crate::command::V2Compare| json!({ "prevValue": readable(&compare.prev_value), "prevIndex": compare.prev_index });
    let (action, details) = match command.op {
        V2Op::Set(new) => ("set", write(new)),
        V2Op::Create(new) => ("create", write(new)),
        V2Op::CreateInOrder(new) => ("createInOrder", write(new)),
        V2Op::Update(new) => ("update", write(new)),
        V2Op::CompareAndSwap { compare, write: new } => {
            ("compareAndSwap", json!({ "compare": condition(compare), "write": write(new) }))
        }
        V2Op::Delete { dir, recursive } => {
            ("delete", json!({ "dir": dir, "recursive": recursive }))
        }
        V2Op::CompareAndDelete(compare) => ("compareAndDelete", condition(compare)),
    };
    json!({ "path": readable(&command.path), "action": action, "details": details })
}

fn v3_request(op: V3Op) -> Value {
    match op {
        V3Op::Put(request) => json!({ "put": put(request) }),
        V3Op::DeleteRange(request) => json!({ "delete_range": delete_range(request) }),
        V3Op::Txn(request) => json!({ "txn": txn(request) }),
        V3Op::Compact { revision } => compaction(revision),
        V3Op::LeaseGrant { id, ttl } => {
            json!({ "lease_grant": pb::LeaseGrantRequest { ttl: ttl as i64, id: id.0 } })
        }
        V3Op::LeaseRevoke { id } => json!({ "lease_revoke": pb::LeaseRevokeRequest { id: id.0 } }),
        V3Op::LeaseExpire { leases, .. } => {
            json!({ "lease_expire": { "IDs": lease_ids(&leases) } })
        }
        V3Op::LeaseCheckpoint { leases, .. } => {
            let checkpoint = |(id, seconds): &(LeaseId, u64)| json!({ "ID": id.to_string(), "remaining_TTL": seconds.to_string() });
            let checkpoints: Vec<Value> = leases.iter().map(checkpoint).collect();
            json!({ "lease_checkpoint": { "checkpoints": checkpoints } })
        }
        V3Op::Auth(change) => auth_request(change),
        V3Op::ReleaseContender { key, created } => {
            json!({ "release_contender": { "key": readable(&key), "create_revision": created } })
        }
    }
}

/// Omits passwords and tokens, even though they are hashed.
fn auth_request(change: AuthChange) -> Value {
    match change {
        AuthChange::Enable => json!({ "auth_enable": {} }),
        AuthChange::Disable => json!({ "auth_disable": {} }),
        AuthChange::UserAdd { name, .. } => json!({ "auth_user_add": { "name": name } }),
        AuthChange::UserDelete { name } => json!({ "auth_user_delete": { "name": name } }),
        AuthChange::UserChangePassword { name, .. } => {
            json!({ "auth_user_change_password": { "name": name } })
        }
        AuthChange::UserGrantRole { user, role } => {
            json!({ "auth_user_grant_role": { "user": user, "role": role } })
        }
        AuthChange::UserRevokeRole { user, role } => {
            json!({ "auth_user_revoke_role": { "name": user, "role": role } })
        }
        AuthChange::RoleAdd { name } => json!({ "auth_role_add": { "name": name } }),
        AuthChange::RoleDelete { name } => json!({ "auth_role_delete": { "role": name } }),
        AuthChange::RoleGrantPermission { name, permission } => json!({
            "auth_role_grant_permission": pb::AuthRoleGrantPermissionRequest {
                name,
                perm: Some(to_permission(permission)),
            }
        }),
        AuthChange::RoleRevokePermission { name, keys } => json!({
            "auth_role_revoke_permission": pb::AuthRoleRevokePermissionRequest {
                role: name,
                key: keys.key,
                range_end: keys.range_end,
            }
        }),
        AuthChange::Login { user, .. } => json!({ "authenticate": { "name": user } }),
        AuthChange::V2(change) => v2_auth_request(change),
    }
}

fn v2_auth_request(change: crate::command::V2AuthChange) -> Value {
    use crate::command::V2AuthChange as Change;
    match change {
        Change::Enable => json!({ "auth_enable": {} }),
        Change::Disable => json!({ "auth_disable": {} }),
        Change::PutUser(user) => json!({
            "v2_user": {
                "user": user.name, "roles": user.roles, "grant": user.grant, "revoke": user.revoke,
            }
        }),
        Change::DeleteUser { name } => json!({ "auth_user_delete": { "name": name } }),
        Change::PutRole(role) => json!({ "v2_role": { "role": role.name } }),
        Change::DeleteRole { name } => json!({ "auth_role_delete": { "role": name } }),
    }
}

fn to_permission(permission: Permission) -> authpb::Permission {
    use authpb::permission::Type;
    let kind = match (permission.read, permission.write) {
        (true, false) => Type::Read,
        (false, true) => Type::Write,
        _ => Type::Readwrite,
    };
    let KeyRange { key, range_end } = permission.keys;
    authpb::Permission { perm_type: kind.into(), key, range_end }
}

fn put(request: V3Put) -> pb::PutRequest {
    let V3Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    pb::PutRequest { key, value, lease: lease.0, prev_kv, ignore_value, ignore_lease }
}

fn delete_range(request: V3DeleteRange) -> pb::DeleteRangeRequest {
    let V3DeleteRange { keys: KeyRange { key, range_end }, prev_kv } = request;
    pb::DeleteRangeRequest { key, range_end, prev_kv }
}

fn range(request: V3Range) -> pb::RangeRequest {
    let KeyRange { key, range_end } = request.keys;
    pb::RangeRequest {
        key,
        range_end,
        limit: request.limit,
        revision: request.revision,
        keys_only: request.keys_only,
        count_only: request.count_only,
        ..pb::RangeRequest::default()
    }
}

fn txn(request: V3Txn) -> pb::TxnRequest {
    let ops = |ops: Vec<V3RequestOp>| ops.into_iter().map(op).collect();
    pb::TxnRequest {
        compare: request.compare.into_iter().map(comparison).collect(),
        success: ops(request.success),
        failure: ops(request.failure),
    }
}

fn op(op: V3RequestOp) -> pb::RequestOp {
    let request = match op {
        V3RequestOp::Range(request) => Request::RequestRange(range(request)),
        V3RequestOp::Put(request) => Request::RequestPut(put(request)),
        V3RequestOp::DeleteRange(request) => Request::RequestDeleteRange(delete_range(request)),
        V3RequestOp::Txn(request) => Request::RequestTxn(txn(request)),
    };
    pb::RequestOp { request: Some(request) }
}

fn comparison(comparison: V3Compare) -> pb::Compare {
    use compare::{CompareResult as PbResult, CompareTarget as PbTarget, TargetUnion};
    let result = match comparison.result {
        CompareResult::Equal => PbResult::Equal,
        CompareResult::Greater => PbResult::Greater,
        CompareResult::Less => PbResult::Less,
        CompareResult::NotEqual => PbResult::NotEqual,
    };
    let (target, operand) = match comparison.target {
        CompareTarget::Version(version) => (PbTarget::Version, TargetUnion::Version(version)),
        CompareTarget::Create(revision) => {
            (PbTarget::Create, TargetUnion::CreateRevision(revision))
        }
        CompareTarget::Mod(revision) => (PbTarget::Mod, TargetUnion::ModRevision(revision)),
        CompareTarget::Value(value) => (PbTarget::Value, TargetUnion::Value(value)),
        CompareTarget::Lease(lease) => (PbTarget::Lease, TargetUnion::Lease(lease)),
    };
    let KeyRange { key, range_end } = comparison.keys;
    pb::Compare {
        result: result.into(),
        target: target.into(),
        key,
        range_end,
        target_union: Some(operand),
    }
}
