//! Sends revisions to range subscribers, with one message per channel.
//!
//! A thousand watches on one key all receive every change to it, so they are grouped by channel
//! once, and the groups are cached until a subscription is added or removed.

use std::{
    collections::{BTreeMap, btree_map::Range},
    sync::Arc,
};

use smallvec::SmallVec;

use super::{
    SubscriptionId,
    watch_channel::{WatchChannel, WatchTags},
};
use crate::storage::mvcc::watch::SharedRecord;

/// A subscription to a range of keys.
#[derive(Debug)]
pub struct RangeSubscriber {
    /// The owner's tag for the subscription.
    pub tag: u64,
    /// The channel to its owner.
    pub channel: Arc<WatchChannel>,
}

/// The range subscribers and their channels.
#[derive(Debug, Default)]
pub struct RangeSubscribers {
    subscribers: BTreeMap<SubscriptionId, RangeSubscriber>,
    /// The subscribers of the last message, and their groups.
    last: (Vec<SubscriptionId>, Vec<SubscriberGroup>),
}

/// Subscriptions with the same channel.
#[derive(Debug)]
struct SubscriberGroup {
    channel: Arc<WatchChannel>,
    tags: WatchTags,
    ids: SmallVec<SubscriptionId, 2>,
}

impl RangeSubscribers {
    pub fn insert(&mut self, id: SubscriptionId, subscriber: RangeSubscriber) {
        self.last = Default::default();
        self.subscribers.insert(id, subscriber);
    }

    pub fn remove(&mut self, id: SubscriptionId) -> Option<RangeSubscriber> {
        let removed = self.subscribers.remove(&id)?;
        self.last = Default::default(); // it would keep the channel alive
        Some(removed)
    }

    /// Returns the channel of each subscriber.
    pub fn all(&self) -> impl Iterator<Item = &Arc<WatchChannel>> {
        self.subscribers.values().map(|subscriber| &subscriber.channel)
    }

    /// Sends a revision to subscribers. Returns those that were removed because their channel was
    /// full; their owners are notified and resume from history.
    pub fn notify(
        &mut self,
        ids: Vec<SubscriptionId>,
        record: &Arc<SharedRecord>,
    ) -> Vec<SubscriptionId> {
        if self.last.0 != ids {
            let groups = groups(self.find(&ids));
            self.last = (ids, groups);
        }
        let mut ended = Vec::new();
        for SubscriberGroup { channel, tags, ids } in &self.last.1 {
            if !channel.send(tags, record) {
                tags.iter().for_each(|tag| channel.end(*tag));
                ended.extend_from_slice(ids);
            }
        }
        ended
    }

    /// Looks up these subscribers. Their IDs are mostly adjacent, so each search starts after the
    /// previous match.
    fn find(
        &self,
        ids: &[SubscriptionId],
    ) -> impl Iterator<Item = (SubscriptionId, &RangeSubscriber)> {
        let mut following: Option<Range<'_, _, _>> = None;
        ids.iter().filter_map(move |&id| {
            let found = match following.as_mut().and_then(Iterator::next) {
                Some((next, subscriber)) if *next == id => Some(subscriber),
                _ => {
                    let following = following.insert(self.subscribers.range(id..));
                    following
                        .next()
                        .filter(|(next, _)| **next == id)
                        .map(|(_, subscriber)| subscriber)
                }
            };
            found.map(|subscriber| (id, subscriber))
        })
    }
}

/// Groups adjacent subscribers of the same channel.
fn groups<'a>(
    subscribers: impl Iterator<Item = (SubscriptionId, &'a RangeSubscriber)>,
) -> Vec<SubscriberGroup> {
    let mut groups = Vec::new();
    let mut subscribers = subscribers.peekable();
    while let Some((first, RangeSubscriber { tag, channel })) = subscribers.next() {
        let (mut ids, mut tags): (SmallVec<_, 2>, SmallVec<_, 2>) =
            (SmallVec::from([first]), SmallVec::from([*tag]));
        while let Some((id, subscriber)) =
            subscribers.next_if(|(_, next)| Arc::ptr_eq(&next.channel, channel))
        {
            ids.push(id);
            tags.push(subscriber.tag);
        }
        groups.push(SubscriberGroup {
            channel: Arc::clone(channel),
            tags: Arc::from(&tags[..]),
            ids,
        });
    }
    groups
}

#[cfg(test)]
mod tests {
    use prometheus::IntGauge;

    use super::*;
    use crate::actors::store::watch_channel::{WatchMessage, WatchReceiver, tests::record};

    fn messages(end: &mut WatchReceiver) -> Vec<(u64, Vec<u64>)> {
        std::iter::from_fn(|| end.try_next())
            .filter_map(|message| match message {
                WatchMessage::Record { tags, record } => {
                    Some((record.record.revision.0, tags.to_vec()))
                }
                WatchMessage::Progress(_) | WatchMessage::Recheck => None,
            })
            .collect()
    }

    #[test]
    fn subscribers_of_one_channel_share_messages() {
        let gauge = || IntGauge::new("pending", "pending").unwrap();
        let ((one, mut at_one), (two, mut at_two)) =
            (WatchChannel::new(2, gauge()), WatchChannel::new(9, gauge()));
        let mut subscribers = RangeSubscribers::default();
        for id in 0..6 {
            let channel = Arc::clone(if id < 4 { &one } else { &two });
            subscribers.insert(SubscriptionId(id), RangeSubscriber { tag: 10 + id, channel });
        }
        let ids = |ids: &[u64]| ids.iter().copied().map(SubscriptionId).collect::<Vec<_>>();
        assert!(subscribers.notify(ids(&[0, 1, 3, 5]), &record(2)).is_empty());
        assert!(subscribers.notify(ids(&[0, 1, 3, 5]), &record(3)).is_empty());
        assert_eq!(messages(&mut at_one), [(2, vec![10, 11, 13]), (3, vec![10, 11, 13])]);
        assert!(subscribers.remove(SubscriptionId(1)).is_some());
        assert!(
            subscribers.notify(ids(&[0, 1, 3, 5]), &record(4)).is_empty(),
            "one of them was removed"
        );
        let channel = Arc::clone(&one);
        subscribers.insert(SubscriptionId(1), RangeSubscriber { tag: 20, channel });
        assert!(subscribers.notify(ids(&[0, 1, 3, 5]), &record(5)).is_empty());
        assert_eq!(
            subscribers.notify(ids(&[0, 1, 3, 5]), &record(6)),
            ids(&[0, 1, 3]),
            "the channel is full"
        );
        assert_eq!(messages(&mut at_one), [(4, vec![10, 13]), (5, vec![10, 20, 13])]);
        assert_eq!(at_one.take_missed().watches, [10, 20, 13]);
        let revisions: Vec<u64> =
            messages(&mut at_two).into_iter().map(|message| message.0).collect();
        assert_eq!(revisions, [2, 3, 4, 5, 6]);
    }
}
