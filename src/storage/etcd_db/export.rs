//! Streams a state as an etcd database, with the checksum that `etcdctl snapshot save` expects.
//!
//! The state is read twice but not copied. The only additional memory is the open pages and one
//! reference to each key version that survived compaction.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use prost::Message as _;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::{
    bucket,
    messages::{
        Alarm, Lease, Permission, READ, READ_WRITE, Role, User, UserOptions, WRITE, push_key,
        push_revision, push_value, value_len,
    },
    name,
};
use crate::{
    command::AlarmKind,
    storage::{
        bolt::{self, Bucket, Writer},
        mvcc::{
            State, codec,
            record::{KeyRecord, LeaseHolder, LeaseRecord},
        },
        snapshot::SnapshotMeta,
        tree::preloaded,
        v3::{self, RevisionRow},
    },
    types::MemberId,
};

/// The cluster version written to the database. An etcd with a different minor version treats the
/// file as coming from an older cluster.
const CLUSTER_VERSION: &[u8] = b"3.5.0";

/// The version of etcd's storage schema. etcd 3.6 and later write it, and `etcdutl snapshot status`
/// displays it; earlier versions ignore it.
const STORAGE_VERSION: &[u8] = b"3.6.0";

type Flow = ControlFlow<()>;

/// Writes `state` as the etcd database of the member in `meta`. Returns the SHA-256 of all bytes,
/// which the caller appends to the file, or `None` if `sink` canceled the export.
pub fn export(
    meta: &SnapshotMeta,
    state: &State,
    mut sink: impl FnMut(&[u8]) -> Flow,
) -> Option<[u8; 32]> {
    let compacted = v3::compacted(state);
    let mut sum = Sha256::new();
    let written = bolt::write(|writer| fill(writer, meta, state, &compacted), &mut |bytes| {
        sum.update(bytes);
        sink(bytes)
    });
    written.is_continue().then(|| sum.finalize().into())
}

fn fill(
    writer: &mut Writer<'_>,
    meta: &SnapshotMeta,
    state: &State,
    compacted: &[&KeyRecord],
) -> Flow {
    writer.bucket(bucket::ALARM, |bucket| alarms(bucket, state))?;
    writer.bucket(bucket::AUTH, |bucket| {
        bucket.put(name::AUTH_ENABLED, &[u8::from(state.auth().enabled())])?;
        bucket.put(name::AUTH_REVISION, &state.auth().revision().to_be_bytes())
    })?;
    writer.bucket(bucket::ROLES, |bucket| roles(bucket, state))?;
    writer.bucket(bucket::USERS, |bucket| users(bucket, state))?;
    writer.bucket(bucket::CALLBOARD, |bucket| write_extras(bucket, meta, state))?;
    writer.bucket(bucket::CLUSTER, |bucket| bucket.put(name::CLUSTER_VERSION, CLUSTER_VERSION))?;
    writer.bucket(bucket::KEY, |bucket| {
        let mut key = Vec::new();
        // Like etcd 3.6, keep the deletions of the compacted revision for watches that start there.
        let (earlier, last) =
            compacted.split_at(compacted.partition_point(|it| it.mod_revision < state.compacted));
        let mut last: Vec<_> = last.iter().copied().map(RevisionRow::of).collect();
        last.extend(v3::compacted_deletions(state));
        last.sort_by_key(|row| row.sub);
        if state.oldest_watchable() > state.compacted {
            // Without this row, a reader would take the puts for all changes of the revision.
            let sub = last.last().map_or(0, |row| row.sub.saturating_add(1));
            last.push(RevisionRow { revision: state.compacted, sub, key: b"", written: None });
        }
        let mut rows =
            preloaded(earlier).map(RevisionRow::of).chain(last).chain(v3::later_rows(state));
        rows.try_for_each(|row| {
            key.clear();
            push_key(&mut key, &row);
            bucket.put_with(&key, value_len(&row), |out| push_value(out, &row))
        })
    })?;
    writer.bucket(bucket::LEASE, |bucket| leases(bucket, state))?;
    writer.bucket(bucket::MEMBERS, |bucket| members(bucket, state))?;
    writer.bucket(bucket::REMOVED, |bucket| {
        let removed: BTreeSet<String> =
            state.membership().removed().iter().map(|id| format!("{id:x}")).collect();
        removed.iter().try_for_each(|id| bucket.put(id.as_bytes(), b"removed"))
    })?;
    writer.bucket(bucket::META, |bucket| write_position(bucket, meta, state))
}

fn alarms(bucket: &mut Bucket<'_, '_>, state: &State) -> Flow {
    let alarms = state.alarms().iter().map(|&(member, kind)| {
        let kind = match kind {
            AlarmKind::NoSpace => 1,
            AlarmKind::Corrupt => 2,
        };
        Alarm { member: member.0, kind }.encode_to_vec()
    });
    let alarms: BTreeSet<Vec<u8>> = alarms.collect();
    alarms.iter().try_for_each(|alarm| bucket.put(alarm, b""))
}

fn roles(bucket: &mut Bucket<'_, '_>, state: &State) -> Flow {
    state.auth().roles().iter().try_for_each(|(name, role)| {
        let permissions = role.permissions.iter().map(|permission| Permission {
            kind: match (permission.read, permission.write) {
                (true, true) => READ_WRITE,
                (_, true) => WRITE,
                _ => READ,
            },
            key: permission.keys.key.clone(),
            range_end: permission.keys.range_end.clone(),
        });
        let role = Role { name: name.clone().into_bytes(), permissions: permissions.collect() };
        bucket.put(name.as_bytes(), &role.encode_to_vec())
    })
}

fn users(bucket: &mut Bucket<'_, '_>, state: &State) -> Flow {
    state.auth().users().iter().try_for_each(|(name, user)| {
        let hash = user.password_hash.as_ref().map(|hash| hash.0.clone().into_bytes());
        let user = User {
            name: name.clone().into_bytes(),
            options: Some(UserOptions { no_password: hash.is_none() }),
            password_hash: hash.unwrap_or_default(),
            roles: user.roles.iter().cloned().collect(),
        };
        bucket.put(name.as_bytes(), &user.encode_to_vec())
    })
}

/// Writes the data that etcd's own buckets cannot hold.
fn write_extras(bucket: &mut Bucket<'_, '_>, meta: &SnapshotMeta, state: &State) -> Flow {
    let head = rmp_serde::to_vec(meta).expect("plain data into memory");
    bucket.put(&0u64.to_be_bytes(), &head)?;
    let mut number = 0u64;
    codec::encode_extras(state, |record| {
        number += 1;
        match bucket.put(&number.to_be_bytes(), record) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(()),
        }
    })
    .map_or(ControlFlow::Break(()), ControlFlow::Continue)
}

/// Writes the leases. A key with a v2 TTL gets an etcd lease and expires with it. A directory's TTL
/// cannot be converted.
fn leases(bucket: &mut Bucket<'_, '_>, state: &State) -> Flow {
    let is_convertible = |lease: &&LeaseRecord| !matches!(lease.holder, LeaseHolder::Dir(_));
    let leases = || state.leases().map(|lease| &**lease).filter(is_convertible);
    // Keys are in byte order, so negative IDs follow the positive ones.
    let (positive, negative) =
        (leases().filter(|lease| lease.id.0 >= 0), leases().filter(|lease| lease.id.0 < 0));
    positive.chain(negative).try_for_each(|lease| {
        let message = Lease {
            id: lease.id.0,
            ttl: lease.ttl as i64,
            remaining_ttl: lease.remaining.unwrap_or_default() as i64,
        };
        bucket.put(&lease.id.0.to_be_bytes(), &message.encode_to_vec())
    })
}

/// A member in etcd's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberJson<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    name: &'a str,
    #[serde(rename = "clientURLs")]
    client_urls: &'a [String],
}

fn members(bucket: &mut Bucket<'_, '_>, state: &State) -> Flow {
    let members = state.members().iter().map(|member| {
        let json = MemberJson {
            id: member.id.0,
            peer_urls: &member.peer_urls,
            is_learner: member.learner,
            name: &member.name,
            client_urls: &member.client_urls,
        };
        (format!("{:x}", member.id), json_of(&json))
    });
    let members: BTreeMap<String, Vec<u8>> = members.collect();
    members.iter().try_for_each(|(id, member)| bucket.put(id.as_bytes(), member))
}

/// The Raft configuration in etcd's JSON format.
#[derive(Serialize)]
struct ConfStateJson<'a> {
    voters: &'a [MemberId],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    learners: &'a [MemberId],
    auto_leave: bool,
}

/// Writes the applied index and term, the Raft configuration, and the compacted revision.
fn write_position(bucket: &mut Bucket<'_, '_>, meta: &SnapshotMeta, state: &State) -> Flow {
    let conf_state = ConfStateJson {
        voters: &meta.conf_state.voters,
        learners: &meta.conf_state.learners,
        auto_leave: false,
    };
    bucket.put(name::CONF_STATE, &json_of(&conf_state))?;
    bucket.put(name::INDEX, &meta.index.0.to_be_bytes())?;
    if state.compacted.0 > 0 {
        let mut compacted = Vec::new();
        push_revision(&mut compacted, state.compacted, 0);
        bucket.put(name::COMPACTED, &compacted)?;
        bucket.put(name::TO_COMPACT, &compacted)?;
    }
    bucket.put(name::STORAGE_VERSION, STORAGE_VERSION)?;
    bucket.put(name::TERM, &meta.term.0.to_be_bytes())
}

fn json_of(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("plain data into memory")
}
