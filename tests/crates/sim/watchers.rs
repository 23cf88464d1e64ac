//! Watchers of v2 paths: they go from member to member and must see every event once, in order.

use std::sync::Arc;

use bytes::Bytes;
use callboard::actors::mailbox::{ReplyReceiver, ReplySender};
use callboard::actors::store::watch_channel::{WatchChannel, WatchMessage, WatchReceiver};
use callboard::actors::store::{Subscribe, SubscribeError, SubscriptionId};
use callboard::storage::mvcc::record::RevisionRecord;
use callboard::storage::mvcc::watch::{DeliveryMode, Topic, WatchPattern};
use callboard::types::Revision;
use prometheus::IntGauge;

use super::invariants::watches::{self, Progress};
use super::random::Random;
use super::replies::try_reply;
use super::settings::MS;
use super::world::{Event, World, id_of};

/// The number of revisions read from history at a time.
const CATCH_UP: usize = 1000;

/// A watcher with its subscription at some member.
pub struct Watcher {
    random: Random,
    pub pattern: WatchPattern,
    pub progress: Progress,
    subscription: Option<Subscription>,
    slots: usize,
    pace: u64,
}

/// A subscription at member `m`, during one of its lives.
struct Subscription {
    m: usize,
    life: u64,
    reply: ReplyReceiver<Result<SubscriptionId, SubscribeError>>,
    receiver: WatchReceiver,
}

impl Watcher {
    pub fn new(seed: u64, w: usize, slots: usize) -> Watcher {
        let mut random = Random::of(seed, "watcher", w as u64);
        let (path, recursive) =
            random.pick(&[("/", true), ("/k", true), ("/t", true), ("/q", true), ("/k/0", false)]);
        Watcher {
            pattern: WatchPattern {
                path: Bytes::from_static(path.as_bytes()),
                recursive,
                skips_key: false,
            },
            progress: Progress::at(Revision(1)),
            subscription: None,
            slots,
            pace: random.pick(&[5 * MS, 50 * MS, 500 * MS]),
            random,
        }
    }

    /// Takes the revisions that have arrived. The subscription ends if it is rejected, or because the
    /// watcher was slow.
    fn take_revisions(&mut self) -> Vec<Arc<RevisionRecord>> {
        let mut arrived = Vec::new();
        let Some(Subscription { reply, receiver, .. }) = &mut self.subscription else {
            return arrived;
        };
        while let Some(message) = receiver.try_next() {
            if let WatchMessage::Record { record, .. } = message {
                arrived.push(Arc::clone(&record.record));
            }
        }
        let is_rejected = matches!(try_reply(reply), Some(Ok(Err(_))));
        if is_rejected || !receiver.take_missed().watches.is_empty() {
            self.subscription = None;
        }
        arrived
    }
}

impl World {
    /// Checks the events of a revision that a watcher has got.
    fn watched(&mut self, w: usize, record: &RevisionRecord) {
        let pattern = self.watchers[w].pattern.clone();
        for part in pattern.events(record, None, DeliveryMode::Live) {
            let progress = self.watchers[w].progress;
            self.check(watches::is_next(&self.ledger.history, &pattern, progress, (record, part)));
            self.watchers[w].progress = progress.saw(record.revision);
            self.stats.watched += 1;
        }
    }

    /// Checks the events that arrived. Without a subscription the watcher goes to some member.
    pub fn watcher(&mut self, w: usize) {
        for record in self.watchers[w].take_revisions() {
            self.watched(w, &record);
        }
        self.subscribe(w);
        let pace = self.watchers[w].pace;
        let wait = pace / 2 + self.watchers[w].random.below(pace);
        self.after(wait, Event::Watcher { w });
    }

    /// Catches up from the published state of some member, then subscribes there. At the end of a
    /// run it must be a member of the cluster.
    fn subscribe(&mut self, w: usize) {
        let mut up = self.up();
        if self.ending {
            let membership = self.ledger.state.membership();
            up.retain(|&m| membership.member(id_of(m)).is_some());
        }
        let watcher = &mut self.watchers[w];
        let stays =
            watcher.subscription.as_ref().is_some_and(|&Subscription { m, life, .. }| {
                self.members[m].life == life && up.contains(&m)
            });
        if stays || up.is_empty() {
            return;
        }
        let m = watcher.random.pick(&up);
        let Some(run) = &self.members[m].run else { return };
        let state = run.state();
        let Progress { revision, events } = watcher.progress;
        // After a compaction, the client reads all keys, and watches from there.
        let next = if events > 0 { revision.next() } else { revision }.max(state.oldest_revision());
        (watcher.progress, watcher.subscription) = (Progress::at(next), None);
        let missed: Vec<_> = state.history_from(next).take(CATCH_UP).cloned().collect();
        let last = missed.last().map_or(state.revision, |record| record.revision);
        for record in &missed {
            self.watched(w, record);
        }
        let watcher = &mut self.watchers[w];
        // This member may be behind the events that the watcher saw at another.
        watcher.progress = Progress::at(next.max(last.next()));
        if missed.len() < CATCH_UP {
            let pending = IntGauge::new("pending", "pending").expect("the name is valid");
            let (channel, receiver) = WatchChannel::new(watcher.slots, pending);
            let (caller, reply) = ReplySender::channel();
            watcher.subscription =
                Some(Subscription { m, life: self.members[m].life, reply, receiver });
            let (topic, after) =
                (Topic::Path(watcher.pattern.clone()), Revision(watcher.progress.revision.0 - 1));
            let request = Subscribe { topic, after, tag: 0, channel };
            self.tell_store(m, |store, outputs| store.subscribe(request, caller, outputs));
        }
    }
}
