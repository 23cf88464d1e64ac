//! Sets of keys, built from the permissions of roles.

use std::ops::Bound;

use bytes::Bytes;

use crate::command::{KeyRange, prefix_range_end};

/// A set of keys, stored as sorted intervals that are neither overlapping nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeySet(Vec<KeySpan>);

/// A half-open interval of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    /// The first key.
    pub from: Bytes,
    /// The exclusive end, or `None` if the interval is unbounded.
    pub to: Option<Bytes>,
}

impl KeySpan {
    /// Returns the interval of all keys that start with `prefix`.
    pub fn of_prefix(prefix: &[u8]) -> KeySpan {
        let to = Some(prefix_range_end(prefix)).filter(|end| end != b"\0").map(Bytes::from);
        KeySpan { from: Bytes::copy_from_slice(prefix), to }
    }

    /// Returns the intersection of two intervals, or `None` if it is empty.
    pub fn intersection(&self, other: &KeySpan) -> Option<KeySpan> {
        let from = self.from.clone().max(other.from.clone());
        let to = match (&self.to, &other.to) {
            (Some(a), Some(b)) => Some(a.min(b).clone()),
            (a, b) => a.as_ref().or(b.as_ref()).cloned(),
        };
        to.as_ref().is_none_or(|to| from < *to).then_some(KeySpan { from, to })
    }

    /// Returns the bounds for a lookup in an ordered map.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let to = self.to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
        (Bound::Included(&self.from), to)
    }
}

impl KeySet {
    /// Returns the parts of an interval that are in the set, in ascending order.
    pub(super) fn intersection(&self, keys: &KeySpan) -> Vec<KeySpan> {
        self.0.iter().filter_map(|span| span.intersection(keys)).collect()
    }

    pub(super) fn from_ranges<'a>(ranges: impl Iterator<Item = &'a KeyRange>) -> KeySet {
        let spans = ranges.filter_map(|keys| {
            let to = if keys.is_one() {
                Some(Bytes::from([&keys.key[..], b"\0"].concat()))
            } else if keys.is_open() {
                None
            } else {
                Some(keys.range_end.clone()).filter(|end| keys.key < *end)?.into()
            };
            Some(KeySpan { from: keys.key.clone(), to })
        });
        let mut spans: Vec<KeySpan> = spans.collect();
        spans.sort_by(|a, b| a.from.cmp(&b.from));
        let mut merged: Vec<KeySpan> = Vec::new();
        for span in spans {
            match merged.last_mut() {
                Some(last) if last.to.as_ref().is_none_or(|to| *to >= span.from) => {
                    let ends = last.to.take().zip(span.to);
                    last.to = ends.map(|(a, b)| a.max(b));
                }
                _ => merged.push(span),
            }
        }
        KeySet(merged)
    }

    /// Returns whether the set contains all keys that `next` returns. Calls `next` at most once per
    /// interval plus one more time, regardless of the number of keys.
    pub(super) fn covers_each<'a>(&self, mut next: impl FnMut(&[u8]) -> Option<&'a Bytes>) -> bool {
        let mut from: &[u8] = b"";
        while let Some(key) = next(from) {
            let after = self.0.partition_point(|span| span.from <= *key);
            let Some(span) = after.checked_sub(1).map(|at| &self.0[at]) else { return false };
            match &span.to {
                None => return true,
                Some(to) if key < to => from = to,
                Some(_) => return false,
            }
        }
        true
    }

    /// Returns whether the set contains all keys from `key` to `end`, interpreted as in a
    /// [`KeyRange`]. An empty range is treated as its first key, so that it cannot bypass the
    /// check.
    pub(super) fn covers(&self, key: &[u8], end: &[u8]) -> bool {
        let after = self.0.partition_point(|span| span.from <= key);
        let Some(span) = after.checked_sub(1).map(|at| &self.0[at]) else { return false };
        let Some(to) = &span.to else { return true };
        match end {
            b"" => key < &to[..],
            b"\0" => false,
            end => key < &to[..] && end <= &to[..],
        }
    }
}
