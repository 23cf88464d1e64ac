//! `mvccpb.Event`: a change to a key, with its Protobuf and JSON encodings.

use bytes::{Bytes, BytesMut};
use prost::{Message, encoding};
use serde::{Serialize, Serializer, ser::SerializeStruct as _};

use super::KeyValue;
use crate::storage::mvcc::{
    record::{KeyRecord, RevisionRecord},
    watch::SharedRecord,
};

/// A watch event. Keys and values are shared with the store, not copied.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Event {
    /// 0 for a put, 1 for a deletion.
    #[prost(int32, tag = "1")]
    pub r#type: i32,
    /// The key after the change. For a deletion, only the name and revision are set.
    #[prost(message, optional, tag = "2")]
    pub kv: Option<KeyValue>,
    /// The key before the change, if the watch requested it.
    #[prost(message, optional, tag = "3")]
    pub prev_kv: Option<KeyValue>,
}

const PUT: i32 = 0;
const DELETE: i32 = 1;

impl Event {
    pub fn of_change(record: &RevisionRecord, index: usize, prev_kv: bool) -> Event {
        let change = &record.changes[index];
        let prev = if prev_kv { value_before(record, index) } else { None };
        let (r#type, kv) = match (&change.after, &change.before) {
            (Some(after), _) => (PUT, Some(KeyValue::Stored(after.clone()))),
            (None, Some(before)) => {
                (DELETE, Some(KeyValue::Deleted(before.clone(), record.revision)))
            }
            (None, None) => (DELETE, None),
        };
        Event { r#type, kv, prev_kv: prev.map(KeyValue::Stored) }
    }

    /// Returns an existing key as a put.
    pub fn of_key(record: KeyRecord) -> Event {
        Event { r#type: PUT, kv: Some(KeyValue::Stored(record)), prev_kv: None }
    }

    /// Whether the event is a deletion.
    pub fn is_delete(&self) -> bool {
        self.r#type == DELETE
    }

    /// Appends the event, encoded as a field of a `WatchResponse`.
    pub fn put_field(&self, out: &mut BytesMut) {
        const TAG: u32 = 11;
        encoding::message::encode(TAG, self, out);
    }

    /// Returns all changes in a revision, each encoded as a field of a `WatchResponse`. They are
    /// encoded once and shared by all watches.
    pub fn fields_of(shared: &SharedRecord, prev_kv: bool) -> &[Bytes] {
        shared.v3_events[usize::from(prev_kv)].get_or_init(|| {
            let field = |index| {
                let mut field = BytesMut::new();
                Event::of_change(&shared.record, index, prev_kv).put_field(&mut field);
                field.freeze()
            };
            (0..shared.record.changes.len()).map(field).collect()
        })
    }
}

/// Returns the value of the key before the revision; `None` if the revision created the key.
fn value_before(record: &RevisionRecord, index: usize) -> Option<KeyRecord> {
    let change = &record.changes[index];
    let is_created =
        change.after.as_ref().is_some_and(|after| after.create_revision == record.revision);
    let before = change.before.as_ref().filter(|_| !is_created)?;
    if before.mod_revision == record.revision {
        // This value was written by the same transaction; use the value from before the
        // transaction.
        return record.change_of(change.key())?.before.clone();
    }
    Some(before.clone())
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut out = serializer.serialize_struct("mvccpb.Event", 3)?;
        match self.r#type {
            PUT => {}
            DELETE => out.serialize_field("type", "DELETE")?,
            other => out.serialize_field("type", &other)?,
        }
        if let Some(kv) = &self.kv {
            out.serialize_field("kv", kv)?;
        }
        if let Some(prev) = &self.prev_kv {
            out.serialize_field("prev_kv", prev)?;
        }
        out.end()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use smallvec::SmallVec;

    use super::*;
    use crate::{
        http::v3::pb::etcdserverpb::WatchResponse,
        storage::mvcc::record::{Action, Change, KeyHead},
        types::{Revision, UnixNanos},
    };

    fn version(value: &[u8], create: u64, modified: u64) -> KeyRecord {
        let (create_revision, mod_revision) = (Revision(create), Revision(modified));
        let version = 1 + u64::from(create != modified);
        let head = KeyHead { create_revision, mod_revision, version, ..KeyHead::default() };
        KeyRecord::new(b"key", value, head)
    }

    /// The shared encoding, the encoding of a single event and its JSON agree.
    #[test]
    fn all_forms_of_a_change_agree() {
        let (old, new, put) = (version(b"1", 2, 3), version(b"2", 2, 9), version(b"3", 9, 9));
        let change = |before: Option<&KeyRecord>, after: Option<&KeyRecord>| Change {
            before: before.cloned(),
            after: after.cloned(),
        };
        for (changes, index, prev) in [
            (SmallVec::from([change(None, Some(&put))]), 0, None),
            (SmallVec::from([change(Some(&old), Some(&new))]), 0, Some(&old)),
            (SmallVec::from([change(Some(&old), None)]), 0, Some(&old)),
            (
                SmallVec::from([change(Some(&old), Some(&new)), change(Some(&new), None)]),
                1,
                Some(&old),
            ),
            (SmallVec::from([change(None, Some(&put)), change(Some(&put), None)]), 1, None),
        ] {
            let shared = SharedRecord::new(Arc::new(RevisionRecord::new(
                Revision(9),
                UnixNanos(1),
                Action::Txn,
                changes,
            )));
            for prev_kv in [false, true] {
                let event = Event::of_change(&shared.record, index, prev_kv);
                let expected = prev.filter(|_| prev_kv).cloned().map(KeyValue::Stored);
                assert_eq!(event.prev_kv, expected);
                let bytes = event.encode_to_vec();
                let field = Event::fields_of(&shared, prev_kv)[index].clone();
                let response = WatchResponse::decode(field).unwrap();
                assert_eq!(response.encode_to_vec()[2..], bytes, "behind tag and length");
                assert_eq!(response.events, [event.clone()]);
                assert_eq!(Event::decode(&bytes[..]).unwrap(), event);
                let json = serde_json::to_value(&event).unwrap();
                assert_eq!(json["type"].as_str(), event.is_delete().then_some("DELETE"));
                assert_eq!(json["kv"], serde_json::to_value(&event.kv).unwrap());
                assert_eq!(json["prev_kv"], serde_json::to_value(&expected).unwrap());
            }
        }
    }
}
