//! Converts log commands to the requests of the v2, v3 and `/kv` APIs that result in them.

use base64::prelude::{BASE64_STANDARD, Engine};
use callboard::command::{
    AuthChange, Command, CompareTarget, KeyRange, V2Command, V2Compare, V2Op, V2Write, V3Compare,
    V3DeleteRange, V3Op, V3Put, V3RequestOp, V3Txn, prefix_range_end,
};
use serde_json::{Value, json};
use test_support::http::{Request, escape};
use test_support::random::Random;

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub fn post(route: &str, body: Value) -> Request {
    Request::new("POST", &format!("/v3/{route}")).body(body.to_string())
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

/// Returns a request and the name of its API. `None` for the commands that members propose by
/// themselves, and for those that would lock the test out of the cluster or change its version or format.
pub fn of(command: &Command, random: &mut Random) -> Option<(&'static str, Request)> {
    Some(match command {
        Command::V2(command) => ("v2", v2(command, random.pick(&["", "/"]))),
        Command::V3(command) => match kv(&command.op).filter(|_| random.percent(50)) {
            Some(request) => ("kv", request),
            None => ("v3", v3(&command.op)?),
        },
        Command::RaiseRevision { revision, .. } => {
            ("v3", post("migration/raiserevision", json!({"revision": revision.0})))
        }
        Command::RaiseClusterVersion
        | Command::RaiseClusterVersionV0_10
        | Command::RaiseClusterVersionV0_11
        | Command::Trial(_)
        | Command::Track { .. }
        | Command::DiscardFromLargest { .. }
        | Command::Expire { .. }
        | Command::Compact { .. }
        | Command::PublishMember { .. }
        | Command::Members(_)
        | Command::Checkpoint
        | Command::RevokeToken { .. }
        | Command::Alarm { .. } => return None,
    })
}

fn v2(command: &V2Command, slash: &str) -> Request {
    let content = |V2Write { dir, value, ttl, refresh }: &V2Write| {
        let ttl = ttl.map_or_default(|ttl| ttl.to_string());
        format!("dir={dir}&value={}&ttl={ttl}&refresh={refresh}", text(value))
    };
    let conditions = |V2Compare { prev_value, prev_index }: &V2Compare| match text(prev_value) {
        "" => format!("prevIndex={prev_index}"),
        value => format!("prevValue={value}"),
    };
    let (method, query) = match &command.op {
        V2Op::Set(write) => ("PUT", content(write)),
        V2Op::Create(write) => ("PUT", content(write) + "&prevExist=false"),
        V2Op::CreateInOrder(write) => ("POST", content(write)),
        V2Op::Update(write) => ("PUT", content(write) + "&prevExist=true"),
        V2Op::CompareAndSwap { compare, write } => {
            ("PUT", format!("{}&{}", content(write), conditions(compare)))
        }
        V2Op::Delete { dir, recursive } => ("DELETE", format!("dir={dir}&recursive={recursive}")),
        V2Op::CompareAndDelete(compare) => ("DELETE", conditions(compare)),
    };
    let path = text(&command.path).trim_end_matches('/');
    Request::new(method, &format!("/v2/keys{path}{slash}?{query}"))
}

/// Returns a similar request for `/kv`, if there is one. A key with a lease gets a TTL instead.
fn kv(op: &V3Op) -> Option<Request> {
    let request = |method: &str, key: &[u8], query: &str| {
        Request::new(method, &format!("/kv?key={}{query}", escape(text(key))))
    };
    match op {
        V3Op::Put(put) => {
            let query = if put.lease.0 == 0 { "" } else { "&ttl=2" };
            Some(request("PUT", &put.key, query).body(put.value.to_vec()))
        }
        V3Op::DeleteRange(V3DeleteRange { keys, .. }) if keys.is_one() => {
            Some(request("DELETE", &keys.key, ""))
        }
        V3Op::DeleteRange(V3DeleteRange { keys, .. }) => {
            let is_prefix = keys.range_end == prefix_range_end(&keys.key);
            is_prefix.then(|| request("DELETE", &keys.key, "&prefix"))
        }
        _ => None,
    }
}

fn v3(op: &V3Op) -> Option<Request> {
    Some(match op {
        V3Op::Put(it) => post("kv/put", put(it)),
        V3Op::DeleteRange(it) => post("kv/deleterange", delete(it)),
        V3Op::Txn(it) => post("kv/txn", txn(it)),
        V3Op::Compact { revision } => post("kv/compaction", json!({"revision": revision})),
        V3Op::LeaseGrant { id, ttl } => post("lease/grant", json!({"ID": id.0, "TTL": ttl})),
        V3Op::LeaseRevoke { id } => post("lease/revoke", json!({"ID": id.0})),
        V3Op::Auth(AuthChange::RoleAdd { name }) => post("auth/role/add", json!({"name": name})),
        V3Op::Auth(AuthChange::RoleGrantPermission { name, permission }) => {
            let permission = with_keys(&permission.keys, json!({"permType": "READWRITE"}));
            post("auth/role/grant", json!({"name": name, "perm": permission}))
        }
        V3Op::Auth(_)
        | V3Op::LeaseExpire { .. }
        | V3Op::LeaseCheckpoint { .. }
        | V3Op::ReleaseContender { .. } => return None,
    })
}

fn with_keys(keys: &KeyRange, mut fields: Value) -> Value {
    fields["key"] = base64(&keys.key).into();
    fields["range_end"] = base64(&keys.range_end).into();
    fields
}

fn put(put: &V3Put) -> Value {
    json!({
        "key": base64(&put.key),
        "value": base64(&put.value),
        "lease": put.lease.0,
        "prev_kv": put.prev_kv,
        "ignore_value": put.ignore_value,
        "ignore_lease": put.ignore_lease,
    })
}

fn delete(delete: &V3DeleteRange) -> Value {
    with_keys(&delete.keys, json!({"prev_kv": delete.prev_kv}))
}

fn compare(compare: &V3Compare) -> Value {
    let mut fields = match &compare.target {
        CompareTarget::Version(it) => json!({"target": "VERSION", "version": it}),
        CompareTarget::Create(it) => json!({"target": "CREATE", "create_revision": it}),
        CompareTarget::Mod(it) => json!({"target": "MOD", "mod_revision": it}),
        CompareTarget::Value(it) => json!({"target": "VALUE", "value": base64(it)}),
        CompareTarget::Lease(it) => json!({"target": "LEASE", "lease": it}),
    };
    fields["result"] = (compare.result as u8).into();
    with_keys(&compare.keys, fields)
}

fn txn(txn: &V3Txn) -> Value {
    json!({
        "compare": txn.compare.iter().map(compare).collect::<Value>(),
        "success": txn.success.iter().map(request_op).collect::<Value>(),
        "failure": txn.failure.iter().map(request_op).collect::<Value>(),
    })
}

fn request_op(op: &V3RequestOp) -> Value {
    match op {
        V3RequestOp::Range(it) => {
            json!({"request_range": with_keys(&it.keys, json!({"revision": it.revision}))})
        }
        V3RequestOp::Put(it) => json!({"request_put": put(it)}),
        V3RequestOp::DeleteRange(it) => json!({"request_delete_range": delete(it)}),
        V3RequestOp::Txn(it) => json!({"request_txn": txn(it)}),
    }
}
