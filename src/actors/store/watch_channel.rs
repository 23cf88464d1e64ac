//! The channel from the Store to a subscriber. All watches of a v3 stream share one queue.
//!
//! This keeps events in order across watches and bounds memory with a single capacity. When the
//! queue is full, watches that miss an event are unsubscribed and reported to the receiver. The
//! receiver empties the queue, catches those watches up from history, and resubscribes.
//!
//! Each revision touches the channels of many streams, so a channel is a single lock around a small
//! amount of memory, and it caches its waker.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use prometheus::IntGauge;
use slab::Slab;

use super::SubscriptionId;
use crate::{
    actors::mailbox::wake_batch::{self, WakeQueue},
    metrics::{MailboxMetrics, PeakDepth},
    storage::mvcc::watch::SharedRecord,
    types::Revision,
};

/// A message to the receiver.
#[derive(Debug)]
pub enum WatchMessage {
    /// A revision for some of the watches.
    Record {
        tags: WatchTags,
        /// The revision.
        record: Arc<SharedRecord>,
    },
    /// All revisions up to this one have been sent.
    Progress(Revision),
    /// [`WatchReceiver::take_missed`] has something to report, or users or roles have changed.
    /// Delivered before all queued messages.
    Recheck,
}

/// The tags of watches that get the same revision. Later messages to the same watches share the
/// list.
pub type WatchTags = Arc<[u64]>;

/// What was dropped because the channel was full.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ChannelOverflow {
    /// The tags of watches that ended.
    pub watches: Vec<u64>,
    /// Whether a [`WatchMessage::Progress`] was dropped.
    pub mark: bool,
}

/// The `watch` mailbox: the capacity of each channel, and the metrics of all of them.
#[derive(Debug, Default)]
pub struct WatchMailbox {
    capacity: AtomicUsize,
    peak: PeakDepth,
    overflows: AtomicU64,
    /// The open channels. Store never takes this lock.
    channels: Mutex<Slab<Weak<WatchChannel>>>,
}

impl WatchMailbox {
    pub fn new(capacity: usize) -> Arc<WatchMailbox> {
        Arc::new(WatchMailbox { capacity: capacity.max(1).into(), ..WatchMailbox::default() })
    }

    /// Creates a channel. `pending` counts the queued revisions of all watches.
    pub fn channel(
        self: &Arc<Self>,
        demand: Demand,
        pending: IntGauge,
    ) -> (Arc<WatchChannel>, WatchReceiver) {
        let channel = Arc::new_cyclic(|channel| WatchChannel {
            mailbox: Arc::clone(self),
            slot: self.channels().insert(Weak::clone(channel)),
            demand,
            state: Mutex::default(),
            pending,
            next_id: AtomicU64::new(0),
        });
        (Arc::clone(&channel), WatchReceiver(channel))
    }

    fn channels(&self) -> MutexGuard<'_, Slab<Weak<WatchChannel>>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MailboxMetrics for WatchMailbox {
    fn name(&self) -> &'static str {
        "watch"
    }

    fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    fn resize(&self, capacity: usize) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    /// Returns the depth of the fullest channel. One that has overflowed is left out, because a
    /// single stalled client would otherwise hide all others.
    fn depth(&self) -> usize {
        let depth = |channel: Arc<WatchChannel>| {
            let state = channel.lock();
            if state.has_overflowed { 0 } else { state.messages.len() }
        };
        self.channels().iter().filter_map(|(_, it)| it.upgrade()).map(depth).max().unwrap_or(0)
    }

    fn peak(&self) -> &PeakDepth {
        &self.peak
    }

    fn bytes(&self) -> Option<usize> {
        None
    }

    fn rejected(&self) -> u64 {
        0 // a watcher that overflows its channel continues from history
    }

    fn overflows(&self) -> u64 {
        self.overflows.load(Ordering::Relaxed)
    }

    fn queue_time(&self) -> Option<(Vec<u64>, Duration, u64)> {
        None
    }
}

/// Which messages a receiver reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// All of them, as a stream does.
    All,
    /// Only the first, as a long poll does. Dropping later ones is not an overflow.
    First,
}

/// The Store's end of the channel.
#[derive(Debug)]
pub struct WatchChannel {
    mailbox: Arc<WatchMailbox>,
    /// The index in [`WatchMailbox::channels`].
    slot: usize,
    demand: Demand,
    state: Mutex<ChannelState>,
    pending: IntGauge,
    /// The id of the next subscription, unless that begins a new block.
    next_id: AtomicU64,
}

/// Allocates subscription IDs. A channel's IDs are adjacent, so that [`super::range_subscribers`]
/// can group them.
#[derive(Debug, Default)]
pub struct SubscriptionIdAllocator {
    blocks: u64,
}

/// The number of IDs in a channel's block.
const BLOCK_IDS: u64 = 1 << 20;

impl SubscriptionIdAllocator {
    /// Returns an id for the next subscription of this channel.
    pub fn for_channel(&mut self, channel: &WatchChannel) -> SubscriptionId {
        let mut id = channel.next_id.load(Ordering::Relaxed);
        if id.is_multiple_of(BLOCK_IDS) {
            self.blocks += 1;
            id = self.blocks * BLOCK_IDS;
        }
        channel.next_id.store(id + 1, Ordering::Relaxed);
        SubscriptionId(id)
    }
}

/// The contents of a channel.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
#[derive(Debug, Default)]
struct ChannelState {
    messages: VecDeque<WatchMessage>,
    /// A [`WatchMessage::Recheck`] is due.
    recheck: bool,
    missed: ChannelOverflow,
    /// The last revision found no room.
    has_overflowed: bool,
    /// The receiver was dropped.
    closed: bool,
    /// The receiver is waiting.
    asleep: bool,
    /// Wakes the receiver.
    waker: Option<(Waker, Option<WakeQueue>)>,
}

impl ChannelState {
    fn wake(&mut self) {
        if std::mem::take(&mut self.asleep)
            && let Some((waker, queue)) = &self.waker
        {
            wake_batch::wake(waker.clone(), queue.as_ref());
        }
    }
}

/// The receiving end of the channel.
#[derive(Debug)]
pub struct WatchReceiver(Arc<WatchChannel>);

impl WatchChannel {
    /// Creates a channel for `capacity` messages that belongs to no member's mailbox.
    pub fn new(capacity: usize, pending: IntGauge) -> (Arc<WatchChannel>, WatchReceiver) {
        WatchMailbox::new(capacity).channel(Demand::All, pending)
    }

    fn capacity(&self) -> usize {
        match self.demand {
            Demand::All => self.mailbox.capacity(),
            Demand::First => 1,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ChannelState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a revision to these watches. Returns false if the channel is full.
    pub fn send(&self, tags: &WatchTags, record: &Arc<SharedRecord>) -> bool {
        let mut state = self.lock();
        state.has_overflowed = state.messages.len() >= self.capacity();
        if state.has_overflowed && self.demand == Demand::All {
            self.mailbox.overflows.fetch_add(1, Ordering::Relaxed);
        }
        if state.closed || state.has_overflowed {
            return false;
        }
        self.pending.add(tags.len() as i64);
        let (tags, record) = (Arc::clone(tags), Arc::clone(record));
        state.messages.push_back(WatchMessage::Record { tags, record });
        self.mailbox.peak.record(state.messages.len());
        state.wake();
        true
    }

    /// Ends a watch. The receiver is notified immediately, but must still handle the queued
    /// messages.
    pub fn end(&self, tag: u64) {
        let mut state = self.lock();
        if !state.closed {
            state.missed.watches.push(tag);
            state.recheck = true;
            state.wake();
        }
    }

    /// Sends a [`WatchMessage::Progress`].
    pub fn mark(&self, revision: Revision) {
        let mut state = self.lock();
        if state.closed {
            return;
        }
        if state.messages.len() < self.capacity() {
            state.messages.push_back(WatchMessage::Progress(revision));
            self.mailbox.peak.record(state.messages.len());
        } else {
            state.missed.mark = true;
            state.recheck = true;
        }
        state.wake();
    }

    /// Sends a [`WatchMessage::Recheck`].
    pub fn recheck(&self) {
        let mut state = self.lock();
        state.recheck = true;
        state.wake();
    }

    fn next(&self, state: &mut ChannelState) -> Option<WatchMessage> {
        if std::mem::take(&mut state.recheck) {
            return Some(WatchMessage::Recheck);
        }
        let message = state.messages.pop_front();
        if let Some(WatchMessage::Record { tags, .. }) = &message {
            self.pending.sub(tags.len() as i64);
        }
        message
    }
}

impl WatchReceiver {
    /// Returns the next message, or registers the task that waits for it.
    pub fn poll(&mut self, cx: &Context<'_>) -> Poll<WatchMessage> {
        let mut state = self.0.lock();
        if let Some(message) = self.0.next(&mut state) {
            return Poll::Ready(message);
        }
        state.asleep = true;
        if !state.waker.as_ref().is_some_and(|(waker, _)| waker.will_wake(cx.waker())) {
            state.waker = Some((cx.waker().clone(), wake_batch::of_this_thread()));
        }
        Poll::Pending
    }

    /// Waits for the next message.
    pub async fn next(&mut self) -> WatchMessage {
        poll_fn(|cx| self.poll(cx)).await
    }

    /// Returns the next message, if there is one.
    pub fn try_next(&mut self) -> Option<WatchMessage> {
        let mut state = self.0.lock();
        self.0.next(&mut state)
    }

    /// Returns whether the channel has room for a message.
    pub fn has_room(&self) -> bool {
        self.0.lock().messages.len() < self.0.capacity()
    }

    /// Returns what was dropped since the last call. Must be called after each
    /// [`WatchMessage::Recheck`].
    pub fn take_missed(&self) -> ChannelOverflow {
        std::mem::take(&mut self.0.lock().missed)
    }
}

impl Drop for WatchReceiver {
    fn drop(&mut self) {
        self.0.mailbox.channels().remove(self.0.slot);
        let mut state = self.0.lock();
        while self.0.next(&mut state).is_some() {}
        *state = ChannelState { closed: true, ..ChannelState::default() };
    }
}

#[cfg(test)]
pub(super) mod tests {
    use smallvec::SmallVec;

    use super::*;
    use crate::{
        storage::mvcc::record::{Action, RevisionRecord},
        types::UnixNanos,
    };

    pub fn record(revision: u64) -> Arc<SharedRecord> {
        SharedRecord::new(Arc::new(RevisionRecord::new(
            Revision(revision),
            UnixNanos(1),
            Action::Txn,
            SmallVec::new(),
        )))
    }

    fn text(message: Option<WatchMessage>) -> String {
        match message {
            None => "-".to_owned(),
            Some(WatchMessage::Recheck) => "recheck".to_owned(),
            Some(WatchMessage::Progress(revision)) => format!("progress {revision}"),
            Some(WatchMessage::Record { tags, record }) => {
                format!("{} {tags:?}", record.record.revision)
            }
        }
    }

    #[test]
    fn the_receiver_learns_first_what_found_no_room() {
        let pending = IntGauge::new("pending", "pending").unwrap();
        let (channel, mut end) = WatchChannel::new(2, pending.clone());
        let send = |revision| channel.send(&[0, 1].into(), &record(revision));
        assert_eq!(text(end.try_next()), "-");
        assert!(send(5) && send(6));
        assert_eq!((pending.get(), end.has_room()), (4, false));
        assert!(!send(7));
        channel.end(0);
        channel.end(1);
        channel.mark(Revision(7));
        assert_eq!(text(end.try_next()), "recheck");
        assert_eq!(end.take_missed(), ChannelOverflow { watches: vec![0, 1], mark: true });
        assert_eq!(end.take_missed(), ChannelOverflow::default());
        assert_eq!(text(end.try_next()), "5 [0, 1]");
        channel.mark(Revision(7));
        assert_eq!(text(end.try_next()), "6 [0, 1]");
        assert_eq!(text(end.try_next()), "progress 7");
        assert_eq!((text(end.try_next()), pending.get()), ("-".to_owned(), 0));
    }

    #[test]
    fn the_mailbox_reports_its_fullest_channel_and_resizes_open_ones() {
        let mailbox = WatchMailbox::new(2);
        let [slow, fast, poll] = [Demand::All, Demand::All, Demand::First]
            .map(|demand| mailbox.channel(demand, IntGauge::new("pending", "pending").unwrap()));
        let send = |channel: &WatchChannel| channel.send(&[0].into(), &record(2));
        let metrics = || (mailbox.depth(), mailbox.peak().get(), mailbox.overflows());
        assert!(send(&poll.0) && !send(&poll.0));
        assert!(send(&fast.0) && send(&slow.0) && send(&slow.0));
        assert_eq!(metrics(), (2, 2, 0));
        assert!(!send(&slow.0));
        assert_eq!(metrics(), (1, 2, 1));
        mailbox.resize(3);
        assert!(send(&slow.0));
        assert_eq!(metrics(), (3, 3, 1));
        drop([slow, fast, poll]);
        assert!(mailbox.channels().is_empty());
    }

    #[test]
    fn ids_of_a_channel_are_adjacent_and_unique() {
        let channel = || WatchChannel::new(8, IntGauge::new("pending", "pending").unwrap());
        let ((first, _first_owner), (second, _second_owner)) = (channel(), channel());
        let mut ids = SubscriptionIdAllocator::default();
        let mut allocated = Vec::new();
        for _ in 0..3 {
            allocated.push((ids.for_channel(&first), 1));
            allocated.push((ids.for_channel(&second), 2));
        }
        allocated.sort_unstable();
        assert_eq!(
            allocated.iter().map(|(_, channel)| *channel).collect::<Vec<_>>(),
            [1, 1, 1, 2, 2, 2]
        );
        let mut all: Vec<SubscriptionId> =
            (0..2 * BLOCK_IDS).map(|_| ids.for_channel(&first)).collect();
        all.extend((0..10).map(|_| ids.for_channel(&second)));
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
    }

    #[actix::test]
    async fn each_message_wakes_the_receiver() {
        let (channel, mut end) = WatchChannel::new(2, IntGauge::new("pending", "pending").unwrap());
        let woken = actix::spawn(async move {
            let mut seen = Vec::new();
            for _ in 0..4 {
                seen.push(text(Some(end.next().await)));
            }
            seen
        });
        let while_waiting = async |act: &dyn Fn()| {
            tokio::task::yield_now().await; // the receiver is now waiting
            act();
        };
        while_waiting(&|| _ = channel.send(&[3].into(), &record(2))).await;
        while_waiting(&|| channel.mark(Revision(2))).await;
        while_waiting(&|| channel.recheck()).await;
        while_waiting(&|| channel.end(3)).await;
        assert_eq!(woken.await.unwrap(), ["2 [3]", "progress 2", "recheck", "recheck"]);
    }

    #[test]
    fn a_dropped_receiver_leaves_no_messages() {
        let pending = IntGauge::new("pending", "pending").unwrap();
        let (channel, end) = WatchChannel::new(8, pending.clone());
        assert!(channel.send(&[1, 2, 3].into(), &record(2)));
        assert_eq!(pending.get(), 3);
        drop(end);
        assert_eq!(pending.get(), 0);
        assert!(!channel.send(&[1].into(), &record(3)));
        channel.end(1);
        assert_eq!(channel.lock().missed, ChannelOverflow::default());
    }
}
