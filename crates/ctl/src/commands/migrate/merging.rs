//! Merges client writes made at the migration target, since some clients may switch clusters
//! earlier or later than others. These writes are applied to the source, from which the migration
//! replicates them back.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::{
    cluster::{
        Cluster, MERGED_KEY, Position, is_compacted, is_lease_missing, is_own_key, revision_of,
    },
    migration::{Interruption, Migration},
    operations::{delete, leases_of, put},
    watch::Watch,
};
use crate::{
    keys::folders::shown,
    rpc::api::{
        etcdserverpb::{
            Compare, RangeRequest, RequestOp, TxnRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
            response_op::Response,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
    rpc::server_error::ServerErrorKind,
};

/// The number of keys written concurrently.
const PARALLEL: usize = 16;

/// Client writes made at the target.
#[derive(Default)]
pub struct ClientChanges {
    /// The new state of each key, or `None` if it was deleted.
    keys: BTreeMap<Bytes, Option<KeyValue>>,
    /// Keys whose leases have ended at the target.
    ended: BTreeSet<Bytes>,
}

impl ClientChanges {
    /// Reads the target's changes after revision `after`, up to at least `until`. Returns `None` if
    /// that history has been compacted.
    pub async fn read(
        migration: &Migration<'_>,
        after: i64,
        until: i64,
    ) -> Result<Option<ClientChanges>, Interruption> {
        match ClientChanges::read_history(migration, after, until).await {
            Err(Interruption::Compacted) => Ok(None),
            changes => changes.map(Some),
        }
    }

    async fn read_history(
        migration: &Migration<'_>,
        after: i64,
        until: i64,
    ) -> Result<ClientChanges, Interruption> {
        let mut changes = ClientChanges::default();
        let mut watch = Watch::open(migration.target, after, true).await?;
        let (mut events, mut last, mut is_fragment) = (Vec::new(), 0, false);
        while watch.revision() < until || is_fragment {
            let response = watch.next().await?;
            watch.accept(&response).await?;
            is_fragment = response.fragment;
            for event in response.events {
                let revision = event.kv.as_ref().map_or(0, |key_value| key_value.mod_revision);
                if revision != last {
                    changes.add(migration, last, std::mem::take(&mut events)).await?;
                }
                last = revision;
                events.push(event);
            }
        }
        changes.add(migration, last, events).await?;
        Ok(changes)
    }

    /// Whether keys were deleted at the target because their leases ended there.
    pub fn has_ended_leases(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Adds the events of one revision.
    async fn add(
        &mut self,
        migration: &Migration<'_>,
        revision: i64,
        events: Vec<Event>,
    ) -> Result<(), Interruption> {
        let key_of = |event: &Event| event.kv.as_ref().map(|it| it.key.clone()).unwrap_or_default();
        let is_put = |event: &Event| event.r#type() == EventType::Put;
        let is_own = events.iter().any(|event| is_put(event) && is_own_key(&key_of(event)));
        for event in events {
            let key = key_of(&event);
            self.ended.remove(&key);
            if is_own || is_own_key(&key) {
                self.keys.remove(&key);
            } else if is_put(&event) {
                self.keys.insert(key, event.kv);
            } else {
                let lease = event.prev_kv.map_or(0, |key_value| key_value.lease);
                if lease == 0 || has_outlived(migration, lease, revision).await? {
                    self.keys.insert(key, None);
                } else {
                    self.keys.remove(&key);
                    self.ended.insert(key);
                }
            }
        }
        Ok(())
    }

    /// Writes the changes to the source, and rewrites keys whose leases have ended at the target.
    /// `position` is the latest position and `until` is the last revision of the changes. Returns
    /// the new position, or `None` if there are too many changes.
    pub async fn merge(
        mut self,
        migration: &Migration<'_>,
        mut position: Position,
        until: i64,
    ) -> Result<Option<Position>, Interruption> {
        let Migration { context, source, target, .. } = migration;
        let mut rewrites = Vec::new();
        if self.ended.len() > migration.operations_max {
            return Ok(None);
        }
        for key in self.ended {
            let request = RangeRequest { key, ..RangeRequest::default() };
            rewrites.extend(source.call(request).await?.kvs.into_iter().map(put));
        }
        let leases: Vec<i64> = leases_of(&rewrites).collect();
        migration.leases.ensure(leases.iter().copied()).await?;
        if migration.is_switching() {
            // The source rejects writes. The reverse migration finds these keys by comparison.
            position.is_partial |= !std::mem::take(&mut self.keys).is_empty();
        }

        let (leased, keys): (Vec<_>, Vec<_>) = self
            .keys
            .into_iter()
            .partition(|(_, state)| state.as_ref().is_some_and(|key_value| key_value.lease != 0));
        let (count, revision) = (keys.len(), position.revision);
        let mut writes = stream::iter(keys)
            .map(|(key, state)| write(source, key, state, revision))
            .buffer_unordered(PARALLEL);
        let mut conflicts = Vec::new();
        while let Some(conflict) = writes.next().await {
            conflicts.extend(conflict?);
        }
        let before = position.clone();
        position.is_partial |= !leased.is_empty();
        position.is_renumbered = true;
        position.expected_at = until + 1;
        let response = match target.try_call(position.transaction(&before, rewrites)).await {
            Err(error) if is_lease_missing(&error) => {
                migration.leases.forget(leases);
                return Err(Interruption::Again);
            }
            Err(error) if error.is(ServerErrorKind::RequestTooLarge) => return Ok(None),
            response => response?,
        };
        if !response.succeeded {
            return Err(Interruption::Again);
        }
        position.written_at = revision_of(&response);

        if count > 0 && !migration.has_merged.replace(true) {
            context.note(format_args!(
                "clients are writing to {}; their changes are also copied to {}",
                target.name(),
                source.name()
            ));
        }
        if let Some(key) = conflicts.first() {
            context.note(format_args!(
                "{}{} changed in both clusters; keeping the values from {}",
                shown(key),
                and_more(conflicts.len()),
                source.name()
            ));
        }
        if let Some((key, _)) = leased.first() {
            context.note(format_args!(
                "{}{} written with a lease to {}, and will not be copied from there",
                shown(key),
                and_more(leased.len()),
                target.name()
            ));
        }
        Ok(Some(position))
    }
}

/// Whether a lease survived the target revision that deleted one of its keys, which proves that a
/// client deleted the key. A lease that exists now may have expired and been granted again, by this
/// process or another one. Mistaking that for a client's delete would remove the key from both
/// clusters.
async fn has_outlived(
    migration: &Migration<'_>,
    lease: i64,
    revision: i64,
) -> Result<bool, Interruption> {
    let is_continuous = migration.leases.is_renewed_since(lease, revision)
        || revision <= migration.target_active_until.get();
    Ok(is_continuous && migration.leases.exists_at_target(lease).await?)
}

/// Returns the suffix for a key list in which only the first key is shown.
fn and_more(count: usize) -> String {
    if count == 1 { " was".to_owned() } else { format!(" and {} other keys were", count - 1) }
}

/// Writes a key to the source unless a client changed it there after `revision`. Returns the key if
/// it ends up with a different value.
async fn write(
    source: &Cluster<'_>,
    key: Bytes,
    state: Option<KeyValue>,
    revision: i64,
) -> Result<Option<Bytes>, Interruption> {
    let mut last_revision = revision;
    loop {
        let unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Less.into(),
            target_union: Some(TargetUnion::ModRevision(last_revision + 1)),
            ..Compare::default()
        };
        let change = state.clone().map_or_else(|| delete(key.clone()), put);
        let mark = put(KeyValue { key: MERGED_KEY, ..KeyValue::default() });
        let request = TxnRequest {
            compare: vec![unchanged],
            success: vec![change, mark],
            failure: vec![get(key.clone())],
        };
        let response = match source.call(request).await {
            // The key stays as it is, which is reported as a conflict.
            Err(error) if error.is(ServerErrorKind::RequestTooLarge) => return Ok(Some(key)),
            response => response?,
        };
        let current = match response.responses.into_iter().next().and_then(|it| it.response) {
            _ if response.succeeded => return Ok(None),
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        };
        let value = |key_value: &Option<KeyValue>| key_value.as_ref().map(|it| it.value.clone());
        if value(&current) == value(&state) {
            return Ok(None);
        }
        // An earlier client write from the target may be overwritten.
        let changed_at = current.map_or(0, |key_value| key_value.mod_revision);
        let mark =
            RangeRequest { key: MERGED_KEY, revision: changed_at, ..RangeRequest::default() };
        let is_merged = match source.call(mark).await {
            Ok(response) => response.kvs.first().is_some_and(|it| it.mod_revision == changed_at),
            Err(error) if is_compacted(&error) => false,
            Err(error) => return Err(error.into()),
        };
        if !is_merged {
            return Ok(Some(key));
        }
        last_revision = changed_at;
    }
}

fn get(key: Bytes) -> RequestOp {
    let request = RangeRequest { key, ..RangeRequest::default() };
    RequestOp { request: Some(Request::RequestRange(request)) }
}
