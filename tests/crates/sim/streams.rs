//! v3 watch streams, each with several watches on one member. When that member stops, and
//! occasionally at random, each watch resumes on another member after the last revision that it
//! saw.

use std::sync::Arc;

use bytes::Bytes;
use callboard::actors::mailbox::{ReplyReceiver, ReplySender};
use callboard::actors::store::SubscriptionId;
use callboard::actors::store::{
    Subscribe, SubscribeError,
    watch_channel::{WatchChannel, WatchMessage, WatchReceiver},
};
use callboard::command::KeyRange;
use callboard::storage::mvcc::{record::RevisionRecord, watch::Topic};
use callboard::types::Revision;
use prometheus::IntGauge;

use super::invariants::range_watches;
use super::random::Random;
use super::replies::try_reply;
use super::settings::MS;
use super::world::{Event, World, id_of};

pub struct Watch {
    pub keys: KeyRange,
    /// It has seen all earlier revisions.
    pub next: Revision,
    subscription: Option<SubscriptionId>,
}

/// A stream with its watches.
pub struct Stream {
    random: Random,
    slots: usize,
    pace: u64,
    /// Revisions that are read from history at a time.
    chunk: usize,
    /// The member and its start.
    at: Option<(usize, u64)>,
    channel: Arc<WatchChannel>,
    receiver: WatchReceiver,
    pub watches: Vec<Watch>,
    /// The watch for which a subscription was requested, and the reply.
    subscribing: Option<(usize, ReplyReceiver<Result<SubscriptionId, SubscribeError>>)>,
    /// The number of subscriptions when a progress report was requested, until it comes.
    progress_request: Option<u64>,
    subscriptions: u64,
}

impl Stream {
    pub fn new(seed: u64, s: usize, slots: usize) -> Stream {
        let mut random = Random::of(seed, "stream", s as u64);
        let (channel, receiver) = new_channel(slots);
        Stream {
            slots,
            pace: random.pick(&[2 * MS, 20 * MS, 300 * MS]),
            chunk: random.pick(&[3, 20, 100]),
            at: None,
            channel,
            receiver,
            watches: Vec::new(),
            subscribing: None,
            progress_request: None,
            subscriptions: 0,
            random,
        }
    }

    /// Leaves the member. Returns the subscriptions to cancel.
    fn disconnect(&mut self) -> Vec<SubscriptionId> {
        (self.channel, self.receiver) = new_channel(self.slots);
        (self.at, self.subscribing, self.progress_request) = (None, None, None);
        self.watches.iter_mut().filter_map(|watch| watch.subscription.take()).collect()
    }

    /// Takes the Store's response to the last subscription, if it is there.
    fn take_subscription(&mut self) {
        let Some((tag, reply)) = &mut self.subscribing else { return };
        let (tag, Some(reply)) = (*tag, try_reply(reply)) else { return };
        self.subscribing = None;
        if let Ok(Ok(id)) = reply {
            self.subscriptions += 1;
            self.watches[tag].subscription = Some(id);
        }
    }

    /// Returns a new watch that begins now, in the past, or at a later revision.
    fn new_watch(&mut self, revision: Revision) -> Watch {
        let r = &mut self.random;
        let (key, range_end) = r.pick(&[
            ("/k/", "/k0"),
            ("/k/0", ""),
            ("/k/1", "/k/3"),
            ("/t/", "/t0"),
            ("", "\0"),
            ("/k/2", "\0"),
            ("/q", "/r"),
        ]);
        let next = match r.below(4) {
            0 => revision.0 + r.below(20),
            1 => r.between(1, revision.0 + 1),
            2 => 1,
            _ => revision.0 + 1,
        };
        let keys = KeyRange {
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(range_end.as_bytes()),
        };
        Watch { keys, next: Revision(next), subscription: None }
    }
}

fn new_channel(slots: usize) -> (Arc<WatchChannel>, WatchReceiver) {
    let pending = IntGauge::new("pending", "Revisions that wait.").expect("a valid name");
    WatchChannel::new(slots, pending)
}

impl World {
    /// The next step of a stream.
    pub fn stream(&mut self, s: usize) {
        self.connect(s);
        self.streams[s].take_subscription();
        if self.streams[s].subscribing.is_none() && self.streams[s].at.is_some() {
            self.missed(s);
            self.take_told(s);
            self.catch_up(s);
            self.request_progress(s);
        }
        let stream = &mut self.streams[s];
        if self.ending {
            (stream.pace, stream.chunk) = (20 * MS, 1000); // slow clients catch up now
        }
        let wait = stream.pace / 2 + stream.random.below(stream.pace);
        self.after(wait, Event::Stream { s });
    }

    /// Leaves a member that has stopped, or for no reason, and chooses another.
    fn connect(&mut self, s: usize) {
        let mut up = self.up();
        if self.ending {
            let membership = self.ledger.state.membership();
            up.retain(|&m| membership.member(id_of(m)).is_some());
        }
        if let Some((m, life)) = self.streams[s].at {
            let lives = self.members[m].life == life && self.members[m].run.is_some();
            let leaves = self.streams[s].random.per_mille(3);
            if lives && !leaves && up.contains(&m) {
                return;
            }
            let cancelled = self.streams[s].disconnect();
            self.stats.reconnects += 1;
            for id in cancelled.into_iter().filter(|_| lives) {
                self.tell_store(m, move |store, _| store.cancel(id));
            }
        }
        if up.is_empty() {
            return;
        }
        let stream = &mut self.streams[s];
        let m = stream.random.pick(&up);
        stream.at = Some((m, self.members[m].life));
        let Some(run) = &self.members[m].run else { return };
        if stream.watches.is_empty() {
            for _ in 0..=stream.random.below(3) {
                let watch = stream.new_watch(run.state().revision);
                stream.watches.push(watch);
            }
        }
    }

    /// Handles watches that ended at the Store. They continue from history.
    fn missed(&mut self, s: usize) {
        let stream = &mut self.streams[s];
        let missed = stream.receiver.take_missed();
        if missed.mark {
            stream.progress_request = None;
        }
        for tag in missed.watches {
            stream.watches[tag as usize].subscription = None;
        }
    }

    fn take_told(&mut self, s: usize) {
        let many = 1 + self.streams[s].random.below(8);
        for _ in 0..many {
            let Some(receiver) = self.streams[s].receiver.try_next() else { break };
            match receiver {
                WatchMessage::Record { tags, record } => {
                    for &tag in tags.iter() {
                        let watch = &self.streams[s].watches[tag as usize];
                        // Revisions that were read from history may come again, from before the
                        // watch fell behind.
                        if record.record.revision >= watch.next {
                            self.saw(s, tag as usize, &record.record, false);
                        }
                    }
                }
                WatchMessage::Progress(revision) => self.progressed(s, revision),
                WatchMessage::Recheck => {}
            }
        }
    }

    /// Checks a revision that a watch gets.
    fn saw(&mut self, s: usize, tag: usize, record: &RevisionRecord, is_compacted: bool) {
        let watch = &mut self.streams[s].watches[tag];
        let history = &self.ledger.history;
        let result = range_watches::is_next(history, &watch.keys, watch.next, record, is_compacted);
        watch.next = record.revision.next();
        self.stats.watched += 1;
        self.trace.note(&[400, s as u64, tag as u64, record.revision.0]);
        self.check(result);
    }

    /// Checks a progress report: all live watches have got their revisions up to `revision`.
    fn progressed(&mut self, s: usize, revision: Revision) {
        self.missed(s);
        let stream = &mut self.streams[s];
        if stream.progress_request.take() != Some(stream.subscriptions) {
            return; // the first revisions of a new watch may still come
        }
        let live = stream.watches.iter().filter(|watch| watch.subscription.is_some());
        let history = &self.ledger.history;
        let receiver = live
            .map(|watch| range_watches::is_progress(history, &watch.keys, watch.next, revision));
        let receiver: Vec<_> = receiver.collect();
        for result in receiver {
            self.check(result);
        }
    }

    /// Reads one chunk of history for each watch without a subscription. Subscribes the first that
    /// has caught up.
    fn catch_up(&mut self, s: usize) {
        for tag in 0..self.streams[s].watches.len() {
            let Some((m, _)) = self.streams[s].at else { return };
            let Some(run) = &self.members[m].run else { return };
            let watch = &self.streams[s].watches[tag];
            if watch.subscription.is_some() {
                continue;
            }
            let (state, next) = (run.state(), watch.next);
            let (compacted, revision) = (state.compacted, state.revision);
            if next > revision {
                let request = Subscribe {
                    topic: Topic::Keys(watch.keys.clone()),
                    after: Revision(next.0 - 1),
                    tag: tag as u64,
                    channel: Arc::clone(&self.streams[s].channel),
                };
                let (caller, reply) = ReplySender::channel();
                self.streams[s].subscribing = Some((tag, reply));
                return self.tell_store(m, |store, outputs| {
                    store.subscribe(request, caller, outputs);
                });
            }
            let of_compacted = state.compacted_record().filter(|_| next == compacted).cloned();
            if next <= compacted && of_compacted.is_none() {
                let truth = self.ledger.state.compacted;
                let result = range_watches::is_compacted(compacted, truth, next);
                self.check(result);
                self.stats.watches_compacted += 1;
                self.streams[s].watches[tag].next = compacted.next(); // the client reads all keys, and watches from there
                continue;
            }
            let many = self.streams[s].chunk;
            let records = of_compacted.iter().chain(state.history_from(next));
            let mut reached = next;
            for record in records.take(many) {
                reached = record.revision.next();
                let keys = &self.streams[s].watches[tag].keys;
                if record.changes.iter().any(|change| keys.contains(change.key())) {
                    self.saw(s, tag, record, record.revision == compacted);
                }
            }
            self.streams[s].watches[tag].next = reached;
        }
        self.replace_watch(s);
    }

    /// Replaces a watch now and then.
    fn replace_watch(&mut self, s: usize) {
        let stream = &mut self.streams[s];
        let Some((m, _)) = stream.at else { return };
        if !stream.random.per_mille(5) || self.ending {
            return;
        }
        let Some(run) = &self.members[m].run else { return };
        let watch = stream.new_watch(run.state().revision);
        // Waiting revisions of the old watch must not be taken for the new one's.
        let cancelled = stream.disconnect();
        let at = stream.random.below(stream.watches.len() as u64) as usize;
        stream.watches[at] = watch;
        for id in cancelled {
            self.tell_store(m, move |store, _| store.cancel(id));
        }
    }

    fn request_progress(&mut self, s: usize) {
        let stream = &mut self.streams[s];
        let Some((m, _)) = stream.at else { return };
        let room = stream.receiver.has_room();
        if stream.subscribing.is_some()
            || stream.progress_request.is_some()
            || !room
            || !stream.random.per_mille(50)
        {
            return;
        }
        stream.progress_request = Some(stream.subscriptions);
        let channel = Arc::clone(&stream.channel);
        self.tell_store(m, move |store, _| store.report_progress(&channel));
    }
}
