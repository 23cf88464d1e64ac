//! Merges client writes made at the migration target, since some clients may switch clusters
//! earlier or later than others. These writes are applied to the source, from which the migration
//! replicates them back.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::{
    Interruption, Migration,
    cluster::{Cluster, MERGED_KEY, POSITION_KEY, Position, is_compacted, is_own_key, revision_of},
    copying::{delete, put},
};
use crate::{
    keys::folders::shown,
    rpc::api::{
        etcdserverpb::{
            Compare, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
            response_op::Response,
        },
        mvccpb::{Event, KeyValue, event::EventType},
    },
};

/// The number of keys written concurrently.
const PARALLEL: usize = 16;

/// Client writes made at the target.
#[derive(Default)]
pub struct ClientChanges {
    /// The new state of each key, or `None` if it was deleted.
    keys: BTreeMap<Bytes, Option<KeyValue>>,
    /// Keys whose leases have ended at the target.
    ended: Vec<Bytes>,
}

impl ClientChanges {
    /// Reads the changes between two revisions. Returns `None` if the history has been compacted.
    pub async fn read(
        target: &Cluster<'_>,
        from: i64,
        until: i64,
    ) -> Result<Option<ClientChanges>, Interruption> {
        let mut changes = ClientChanges::default();
        let mut responses = target.watch(from, true).await?;
        let (mut events, mut last) = (Vec::new(), 0);
        while last < until {
            let response = responses.message().await.ok().flatten();
            let response = response.ok_or(Interruption::Again)?;
            if response.canceled || response.compact_revision != 0 {
                return Ok(None);
            }
            for event in response.events {
                let revision = event.kv.as_ref().map_or(0, |key_value| key_value.mod_revision);
                if revision != last {
                    changes.add(target, std::mem::take(&mut events)).await?;
                }
                last = revision;
                events.push(event);
            }
        }
        changes.add(target, events).await?;
        Ok(Some(changes))
    }

    /// Adds the events of one revision.
    async fn add(&mut self, target: &Cluster<'_>, events: Vec<Event>) -> Result<(), Interruption> {
        let key_of = |event: &Event| event.kv.as_ref().map(|it| it.key.clone()).unwrap_or_default();
        let is_put = |event: &Event| event.r#type() == EventType::Put;
        let is_own = events.iter().any(|event| is_put(event) && key_of(event) == POSITION_KEY);
        for event in events {
            let key = key_of(&event);
            if is_own || is_own_key(&key) {
                self.keys.remove(&key);
            } else if is_put(&event) {
                self.keys.insert(key, event.kv);
            } else {
                let id = event.prev_kv.map_or(0, |key_value| key_value.lease);
                let request = LeaseTimeToLiveRequest { id, keys: false };
                if id != 0 && target.call(request).await.map_or(true, |lease| lease.ttl < 0) {
                    self.keys.remove(&key);
                    self.ended.push(key);
                } else {
                    self.keys.insert(key, None);
                }
            }
        }
        Ok(())
    }

    /// Writes the changes to the source, and rewrites keys whose leases have ended at the target.
    /// `position` is the latest position and `until` is the last revision of the changes. Returns
    /// the new position, or `None` if there are too many changes.
    pub async fn merge(
        self,
        migration: &Migration<'_>,
        mut position: Position,
        until: i64,
    ) -> Result<Option<Position>, Interruption> {
        let Migration { context, source, target, .. } = migration;
        let mut again = Vec::new();
        if self.ended.len() > migration.operations_max {
            return Ok(None);
        }
        for key in self.ended {
            let request = RangeRequest { key, ..RangeRequest::default() };
            again.extend(source.call(request).await?.kvs.into_iter().map(put));
        }
        let leases = super::copying::leases_of(&again).collect::<Vec<_>>();
        migration.leases.ensure(leases).await?;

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
        position.expected_at = until + 1;
        let response = target.try_call(position.transaction(&before, again)).await?;
        if !response.succeeded {
            return Err(Interruption::Again);
        }
        position.written_at = revision_of(&response);

        if count > 0 && !migration.has_merged.replace(true) {
            context.note(format_args!(
                "clients write to {}: their changes are copied to {}, too",
                target.name(),
                source.name()
            ));
        }
        if let Some(key) = conflicts.first() {
            context.note(format_args!(
                "{}{} changed in both clusters: the values of {} are kept",
                shown(key),
                and_more(conflicts.len()),
                source.name()
            ));
        }
        if let Some((key, _)) = leased.first() {
            context.note(format_args!(
                "{}{} written with a lease: only in {}, where the client is",
                shown(key),
                and_more(leased.len()),
                target.name()
            ));
        }
        Ok(Some(position))
    }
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
        let response = source.call(request).await?;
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
