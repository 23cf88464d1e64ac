//! A model of the events that each watch of a stream must see, compared with the server after
//! random steps and with small channels: no watch ever misses an event or gets one twice or out of
//! order.

use std::{collections::BTreeMap, time::Duration};

use callboard::{
    command::KeyRange,
    http::v3::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest, WatchResponse, request_op},
    service::caller::RequestContext,
};
use proptest::prelude::*;

use super::{
    member::{Limits, Member},
    watch_v3::{Client, deletion, watch_range, watch_range_from},
};

/// A step of the client.
#[derive(Clone, Debug)]
enum Step {
    Put(u8),
    Delete(u8, u8),
    Txn(Vec<u8>, u8),
    Compact,
    Watch {
        key: u8,
        end: u8,
        revisions_back: i64,
    },
    /// Reads up to this many responses.
    Read(usize),
    Progress,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..5_u8).prop_map(Step::Put),
        2 => (0..5_u8, 0..6_u8).prop_map(|(key, end)| Step::Delete(key, end)),
        2 => (prop::collection::btree_set(0..4_u8, 1..3), 0..5_u8)
            .prop_map(|(keys, delete_from)| Step::Txn(keys.into_iter().collect(), delete_from)),
        1 => Just(Step::Compact),
        2 => (0..5_u8, 0..7_u8, 0..6_i64).prop_map(|(key, end, revisions_back)| Step::Watch { key, end, revisions_back }),
        2 => (0..4_usize).prop_map(Step::Read),
        1 => Just(Step::Progress),
    ]
}

fn name(key: u8) -> String {
    char::from(b'a' + key).to_string()
}

fn end_name(end: u8) -> String {
    match end {
        0 => String::new(),
        6 => "\0".to_owned(),
        end => name(end - 1),
    }
}

/// An event: revision, whether it is a deletion, key.
type Event = (i64, bool, String);

struct Model {
    client: Client,
    revision: i64,
    compacted: i64,
    keys: std::collections::BTreeSet<String>,
    history: Vec<Event>,
    watches: BTreeMap<i64, WatchModel>,
}

struct WatchModel {
    keys: KeyRange,
    start: i64,
    created: bool,
    /// The compacted revision, if the watch was cancelled because its history is gone.
    compacted_at: Option<i64>,
    seen: Vec<Event>,
}

impl Model {
    async fn run(steps: Vec<Step>, capacity: usize, is_grpc: bool) {
        let member = Member::start(Limits { watch_capacity: capacity, ..Limits::default() }).await;
        let client = if is_grpc { Client::new_grpc(&member) } else { Client::new(&member) };
        let mut model = Model {
            client,
            revision: 1,
            compacted: 0,
            keys: std::collections::BTreeSet::new(),
            history: Vec::new(),
            watches: BTreeMap::new(),
        };
        for step in steps {
            model.step(step).await;
        }
        model.finish().await;
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Put(key) => {
                self.revision = self.client.put(&name(key), "v").await;
                self.put(name(key));
            }
            Step::Delete(key, end) => {
                self.revision = self.client.delete(&name(key), &end_name(end)).await;
                self.delete(&KeyRange { key: name(key).into(), range_end: end_name(end).into() });
            }
            Step::Txn(puts, delete_from) => {
                // The txn puts these keys, then deletes from a key on, which may include keys that
                // it has just put.
                let put = |key: &u8| {
                    let (key, value) = (name(*key).into(), "t".into());
                    request_op::Request::RequestPut(PutRequest {
                        key,
                        value,
                        ..PutRequest::default()
                    })
                };
                let delete =
                    request_op::Request::RequestDeleteRange(deletion(&name(delete_from), "\0"));
                let ops = puts.iter().map(put).chain([delete]);
                let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
                let txn = TxnRequest { success, ..TxnRequest::default() };
                let response = self.client.rpcs.txn(&RequestContext::default(), txn).await.unwrap();
                self.revision = response.message.header.unwrap().revision;
                for key in puts {
                    self.put(name(key));
                }
                self.delete(&KeyRange { key: name(delete_from).into(), range_end: "\0".into() });
            }
            Step::Compact => {
                if self.revision > self.compacted.max(1) {
                    self.client.compact(self.revision).await;
                    self.compacted = self.revision;
                }
            }
            Step::Watch { key, end, revisions_back } => {
                let id = self.watches.len() as i64;
                let (key, end) = (name(key), end_name(end));
                // Sometimes a few revisions ahead.
                let start = (self.revision + 3 - 2 * revisions_back).max(1);
                self.client.watch(watch_range_from(&key, &end, start));
                let keys = KeyRange { key: key.into(), range_end: end.into() };
                if keys.bounds().is_some() {
                    let watch = WatchModel {
                        keys,
                        start,
                        created: false,
                        compacted_at: None,
                        seen: Vec::new(),
                    };
                    self.watches.insert(id, watch);
                }
            }
            Step::Read(count) => {
                for _ in 0..count {
                    let brief = Duration::from_millis(1);
                    let response = tokio::time::timeout(brief, self.client.responses.recv()).await;
                    let Ok(response) = response else { break };
                    self.read(&response.unwrap().unwrap());
                }
            }
            Step::Progress => self.client.request_progress(),
        }
    }

    fn put(&mut self, key: String) {
        self.keys.insert(key.clone());
        self.history.push((self.revision, false, key));
    }

    fn delete(&mut self, range: &KeyRange) {
        let delete_from: Vec<String> =
            self.keys.iter().filter(|key| range.contains(key.as_bytes())).cloned().collect();
        for key in delete_from {
            self.keys.remove(&key);
            self.history.push((self.revision, true, key));
        }
    }

    /// Records a response. Returns whether it is a progress response.
    fn read(&mut self, response: &WatchResponse) -> bool {
        let header = response.header.as_ref().unwrap();
        if response.watch_id == -1 {
            if response.created {
                assert!(response.canceled);
                return false;
            }
            // Progress means that all events up to this revision have been sent.
            for watch in self.watches.values().filter(|watch| watch.created) {
                watch.check(&self.history, header.revision);
            }
            return true;
        }
        let watch = self.watches.get_mut(&response.watch_id).unwrap();
        if response.created {
            assert!(!watch.created && response.events.is_empty());
            watch.created = true;
        } else if response.canceled {
            assert!(watch.created && response.compact_revision > 0);
            watch.compacted_at = Some(response.compact_revision);
        } else {
            assert!(watch.created && watch.compacted_at.is_none() && !response.events.is_empty());
        }
        for event in &response.events {
            let kv = event.kv.as_ref().unwrap();
            let key = String::from_utf8_lossy(kv.key()).into_owned();
            watch.seen.push((kv.to_message().mod_revision, event.is_delete(), key));
        }
        false
    }

    /// Reads until all events have arrived, and compares them.
    async fn finish(mut self) {
        // The server sends no progress until all watches have reached their start revision.
        while self.watches.values().any(|watch| watch.start > self.revision) {
            self.step(Step::Put(0)).await;
        }
        // Adds a watch, because without one there is no progress, and requests progress one last
        // time.
        self.client.watch(watch_range("zz", ""));
        let id = self.watches.len() as i64;
        let keys = KeyRange::one("zz");
        let start = self.revision + 1;
        let watch =
            WatchModel { keys, start, created: false, compacted_at: None, seen: Vec::new() };
        self.watches.insert(id, watch);
        while !self.watches[&id].created {
            let response = self.client.next_response().await;
            self.read(&response);
        }
        self.client.request_progress();
        // The response to an earlier progress request may come first.
        loop {
            let response = self.client.next_response().await;
            if self.read(&response) && response.header.as_ref().unwrap().revision == self.revision {
                break;
            }
        }
        for watch in self.watches.values() {
            watch.check(&self.history, self.revision);
        }
    }
}

impl WatchModel {
    /// Compares the received events with the history up to `revision`.
    fn check(&self, history: &[Event], revision: i64) {
        let matching: Vec<&Event> = history
            .iter()
            .filter(|(event_revision, _, key)| {
                *event_revision >= self.start && self.keys.contains(key.as_bytes())
            })
            .collect();
        let expected =
            matching.iter().filter(|(event_revision, ..)| *event_revision <= revision).count();
        let seen: Vec<&Event> = self.seen.iter().collect();
        if let Some(compacted_at) = self.compacted_at {
            assert_eq!(
                seen,
                matching[..seen.len()],
                "events received before the watch was cancelled"
            );
            let next = matching.get(seen.len()).map_or(self.start, |event| event.0);
            assert!(
                next < compacted_at || self.start < compacted_at,
                "the history was not compacted"
            );
        } else {
            assert_eq!(seen, matching[..seen.len()], "from {}", self.start);
            assert!(seen.len() >= expected, "{} of {expected} by {revision}", seen.len());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
    #[test]
    fn each_watch_gets_each_event_once_and_in_order(
        steps in prop::collection::vec(step(), 1..80),
        capacity in 1..4_usize,
        is_grpc in any::<bool>(),
    ) {
        actix::System::new().block_on(Model::run(steps, capacity, is_grpc));
    }
}
