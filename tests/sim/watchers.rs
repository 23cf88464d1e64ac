//! Watchers of v2 paths: they go from member to member and must see every event once, in order.

use std::sync::Arc;

use bytes::Bytes;
use callboard::actors::mailbox::{ReplyReceiver, ReplySender};
use callboard::actors::store::{EventSink, Subscribe, SubscribeError, SubscriptionId};
use callboard::storage::mvcc::watch::{SharedEvent, WatchPattern};
use callboard::types::Revision;
use tokio::sync::mpsc::{self, error::TryRecvError};

use super::invariants::watches::{self, Progress};
use super::random::Random;
use super::replies::try_reply;
use super::settings::MS;
use super::world::{Event, World, id_of};

/// The number of events read from history at a time.
const CATCH_UP: usize = 1000;

/// A watcher with its subscription at some member.
pub struct Watcher {
    random: Random,
    pub pattern: WatchPattern,
    pub progress: Progress,
    /// Events of the current revision that it saw already, and that a new subscription sends again.
    again: usize,
    subscription: Option<Subscription>,
    slots: usize,
    pace: u64,
}

/// A subscription at member `m`.
struct Subscription {
    m: usize,
    reply: ReplyReceiver<Result<SubscriptionId, SubscribeError>>,
    events: mpsc::Receiver<Arc<SharedEvent>>,
}

impl Watcher {
    pub fn new(seed: u64, w: usize, slots: usize) -> Watcher {
        let mut random = Random::of(seed, "watcher", w as u64);
        let (path, recursive) =
            random.pick(&[("/", true), ("/k", true), ("/t", true), ("/q", true), ("/k/0", false)]);
        Watcher {
            pattern: WatchPattern { path: Bytes::from_static(path.as_bytes()), recursive },
            progress: Progress::at(Revision(1)),
            again: 0,
            subscription: None,
            slots,
            pace: random.pick(&[5 * MS, 50 * MS, 500 * MS]),
            random,
        }
    }

    /// Takes the events that have arrived. The subscription ends with its member, or because the
    /// watcher was slow.
    fn take_events(&mut self) -> Vec<Arc<SharedEvent>> {
        let mut arrived = Vec::new();
        let Some(Subscription { reply, events, .. }) = &mut self.subscription else {
            return arrived;
        };
        if let Some(Ok(Err(SubscribeError::Compacted { compacted }))) = try_reply(reply) {
            // The client reads all keys, and watches from there.
            self.progress = self.progress.max(Progress::at(compacted.next()));
        }
        loop {
            match events.try_recv() {
                Ok(event) => arrived.push(event),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    self.subscription = None;
                    break;
                }
            }
        }
        arrived
    }
}

impl World {
    /// Checks the events that arrived. Without a subscription the watcher goes to some member.
    pub fn watcher(&mut self, w: usize) {
        for event in self.watchers[w].take_events() {
            let watcher = &mut self.watchers[w];
            if watcher.again > 0 && event.revision() == watcher.progress.revision {
                watcher.again -= 1;
                continue;
            }
            let (pattern, progress) = (&watcher.pattern, watcher.progress);
            let result = watches::is_next(&self.ledger.history, pattern, progress, &event);
            self.check(result);
            self.watchers[w].progress = progress.saw(event.revision());
            self.stats.watched += 1;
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
            watcher.subscription.as_ref().is_some_and(|s| !self.ending || up.contains(&s.m));
        if stays || up.is_empty() {
            return;
        }
        let m = watcher.random.pick(&up);
        let Some(run) = &self.members[m].run else { return };
        let state = run.state();
        let (pattern, mut progress) = (watcher.pattern.clone(), watcher.progress);
        if progress.revision <= state.compacted {
            // The client reads all keys, and watches from there.
            progress = Progress::at(state.compacted.next());
        }
        let missed = state.replay(&pattern, progress.revision).skip(progress.events);
        let missed: Vec<_> = missed.take(CATCH_UP).collect();
        for event in &missed {
            let result = watches::is_next(&self.ledger.history, &pattern, progress, event);
            progress = progress.saw(event.revision());
            self.stats.watched += 1;
            self.check(result);
        }
        let watcher = &mut self.watchers[w];
        watcher.progress = progress;
        if missed.len() < CATCH_UP {
            watcher.progress = progress.max(Progress::at(state.revision.next()));
            // This member may be behind the events that the watcher saw at another.
            watcher.again = watcher.progress.events;
            let after = Revision(watcher.progress.revision.0 - 1);
            let (sink, events) = mpsc::channel(watcher.slots);
            let (caller, reply) = ReplySender::channel();
            watcher.subscription = Some(Subscription { m, reply, events });
            let request = Subscribe { pattern, after, sink: EventSink::Stream(sink) };
            self.tell_store(m, |store, outputs| store.subscribe(request, caller, outputs));
        }
    }
}
