//! Encodes the responses to polls for changes, once for all polls that ask the same.

use bytes::Bytes;

use super::{
    events::{name_of, push_event},
    listing::PAGE_BYTES_MAX,
    params::ValueFormat,
    recent_events::RECENT_EVENTS,
};
use crate::{
    command::KeyRange,
    http::{context::ConnectionContext, json, v3::pb::Event},
    service::feed::{Batch, BatchSize, EncodedBatch, PolledChange},
    storage::mvcc::record::{KeyRecord, RevisionRecord},
    types::Revision,
};

/// About the size of an event's JSON, without its key and value.
pub(super) const FIELDS_BYTES: usize = 100;

/// Encodes the changes to a range of keys.
pub(super) struct ChangeEncoder<'a> {
    pub api: &'a ConnectionContext,
    pub keys: &'a KeyRange,
    pub values: ValueFormat,
}

impl ChangeEncoder<'_> {
    /// Returns one revision: `{"revision":…,"events":[{"type":"put",…}]}`.
    pub async fn revision(&self, change: &PolledChange) -> Bytes {
        let (record, body) = (&change.shared.record, &change.bodies[self.values as usize]);
        if body.get().is_none() {
            let written = record.changes.iter().filter_map(|change| change.after.as_ref());
            let len =
                if record.is_large() { usize::MAX } else { written.map(KeyRecord::len).sum() };
            self.api.budgets.events.wait_for_room(self.api.connection(), len).await;
        }
        let encode = || {
            let mut body = opening(record.revision);
            self.push_events(&mut body, record, false);
            body.extend_from_slice(b"]}\n");
            self.api.budgets.events.track(self.api.connection(), body.into())
        };
        body.get_or_init(encode).clone()
    }

    /// Returns the revisions from `first` on, up to `limit` events and the size of a page:
    /// `{"revision":…,"events":[…],"more":…}`. `started` is the revision at which the poll arrived.
    pub async fn batch(
        &self,
        first: &PolledChange,
        limit: usize,
        started: Revision,
    ) -> EncodedBatch {
        let variant = (limit, self.values as usize);
        let shared = || {
            let known = first.batches.borrow().get(&variant).cloned();
            known.filter(|known| known.complete_until.is_none_or(|until| until >= started))
        };
        if let Some(encoded) = shared() {
            return encoded;
        }
        first.batches.borrow_mut().remove(&variant); // its successor may need the memory
        let max = BatchSize { events: limit, bytes: PAGE_BYTES_MAX };
        let read = || Batch::read(self.api, self.keys, &first.shared.record, max);
        let (mut batch, budget) = (read().await, &self.api.budgets.events);
        let len = batch.size.bytes + batch.size.events * FIELDS_BYTES;
        if !budget.has_room(self.api.connection(), len) {
            drop(batch); // a waiting poll must not keep compacted revisions in memory
            tokio::select! {
                () = budget.wait_for_room(self.api.connection(), len) => {}
                () = first.batch_encoded.notified() => {
                    return Box::pin(self.batch(first, limit, started)).await;
                }
            }
            batch = read().await;
        }
        shared().unwrap_or_else(|| {
            let encoded = self.encode(&batch, len);
            first.batches.borrow_mut().insert(variant, encoded.clone());
            first.batch_encoded.notify_waiters();
            encoded
        })
    }

    /// `len` is an estimate of the length without base64.
    fn encode(&self, batch: &Batch, len: usize) -> EncodedBatch {
        let last = batch.records.last().expect("a batch is never empty").revision;
        let (mut body, mut complete_until) = (opening(last), batch.complete_until);
        let (start, mut revision) = (body.len(), last);
        body.reserve(len / 3 * 4);
        for record in &batch.records {
            let end = body.len();
            self.push_events(&mut body, record, batch.records.len() > 1);
            if end > start && body.len() > PAGE_BYTES_MAX {
                body.truncate(end);
                body.splice(..start, opening(revision));
                complete_until = None;
                break;
            }
            revision = record.revision;
        }
        body.extend_from_slice(format!("],\"more\":{}}}\n", complete_until.is_none()).as_bytes());
        EncodedBatch {
            body: self.api.budgets.events.track(self.api.connection(), body.into()),
            revision,
            complete_until,
        }
    }

    /// Appends the events of a revision to the elements of a JSON array. `may_recur` says whether
    /// other responses are likely to have them too.
    fn push_events(&self, out: &mut Vec<u8>, record: &RevisionRecord, may_recur: bool) {
        let is_watched = |&at: &usize| self.keys.contains(record.changes[at].key());
        for index in record.positions_of(self.keys).filter(is_watched) {
            if out.ends_with(b"}") {
                out.push(b',');
            }
            let encode = |out: &mut Vec<u8>| {
                let event = Event::of_change(record, index, false);
                out.extend_from_slice(br#"{"type":""#);
                out.extend_from_slice(name_of(&event).as_bytes());
                out.extend_from_slice(br#"","#);
                push_event(out, &event, Some(self.values));
                out.push(b'}');
            };
            if may_recur {
                let key = (record.revision, index, self.values);
                RECENT_EVENTS.with_borrow_mut(|recent| recent.push(out, key, encode));
            } else {
                encode(out);
            }
        }
    }
}

/// Returns the part of a response that precedes its events.
fn opening(revision: Revision) -> Vec<u8> {
    let mut body = br#"{"revision":"#.to_vec();
    json::push_u64(&mut body, revision.0);
    body.extend_from_slice(br#","events":["#);
    body
}
