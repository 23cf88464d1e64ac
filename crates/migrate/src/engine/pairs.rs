//! Reads the keys of two clusters in lockstep, in pages, so that memory usage is independent of the
//! number of keys.

use std::{cmp::Ordering, collections::VecDeque};

use bytes::Bytes;
use futures_util::future::try_join;

use super::{
    contract::{Cluster, Entry, Error, content_of},
    position::is_own_key,
};

/// The lowest possible key. As the end of a range, it means that there is no end.
pub const NUL: Bytes = Bytes::from_static(&[0]);
/// The number of keys in the first page, and the maximum per page.
const PAGE_KEYS: (i64, i64) = (1000, 50_000);
/// The approximate size of the keys and values in one page.
const PAGE_BYTES: usize = 4 << 20;

/// The same key in both clusters. At least one has it.
pub struct Pair {
    pub key: Bytes,
    pub source: Option<Entry>,
    pub target: Option<Entry>,
}

impl Pair {
    /// Whether both sides have the same value and the same lease.
    pub fn is_equal(&self) -> bool {
        content_of(self.source.as_ref()) == content_of(self.target.as_ref())
    }
}

/// The keys of both clusters in key order, excluding the migration's own keys.
pub struct Pairs<'a, C>(Keys<'a, C>, Keys<'a, C>);

impl<'a, C: Cluster> Pairs<'a, C> {
    /// Reads the source and the target, each at a revision.
    pub fn new(source: (&'a C, i64), target: (&'a C, i64)) -> Self {
        Pairs(Keys::new(source.0, source.1), Keys::new(target.0, target.1))
    }

    /// Returns the next key, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Pair>, Error> {
        let (order, key) = match try_join(self.0.peek(), self.1.peek()).await? {
            (None, None) => return Ok(None),
            (Some(source), None) => (Ordering::Less, source.key.clone()),
            (None, Some(target)) => (Ordering::Greater, target.key.clone()),
            (Some(source), Some(target)) => {
                (source.key.cmp(&target.key), (&source.key).min(&target.key).clone())
            }
        };
        let source = self.0.page.pop_front_if(|_| order.is_le());
        let target = self.1.page.pop_front_if(|_| order.is_ge());
        Ok(Some(Pair { key, source, target }))
    }
}

/// The keys of one cluster.
pub struct Keys<'a, C> {
    cluster: &'a C,
    revision: i64,
    page: VecDeque<Entry>,
    /// The first key and the size of the next page, if there is one.
    next: Option<(Bytes, i64)>,
}

impl<'a, C: Cluster> Keys<'a, C> {
    pub fn new(cluster: &'a C, revision: i64) -> Self {
        Keys { cluster, revision, page: VecDeque::new(), next: Some((NUL, PAGE_KEYS.0)) }
    }

    /// Returns the next key, or `None` after the last one.
    pub async fn next(&mut self) -> Result<Option<Entry>, Error> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// Returns the next key without consuming it.
    async fn peek(&mut self) -> Result<Option<&Entry>, Error> {
        while self.page.is_empty()
            && let Some((key, limit)) = self.next.take()
        {
            let page = self.cluster.range(key, NUL, self.revision, limit).await?;
            let bytes: usize = page.entries.iter().map(|it| it.key.len() + it.value.len()).sum();
            let limit = ((PAGE_BYTES * page.entries.len() / bytes.max(1)) as i64).max(1);
            let last = page.entries.last().filter(|_| page.count > page.entries.len() as i64);
            self.next = last.map(|last| (key_after(&last.key), limit.min(PAGE_KEYS.1)));
            self.page = page.entries.into_iter().filter(|it| !is_own_key(&it.key)).collect();
        }
        Ok(self.page.front())
    }
}

/// Returns the lowest key that is greater than `key`.
pub fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
