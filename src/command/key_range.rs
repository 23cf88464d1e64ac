//! Key ranges, as used by v3 requests and by permissions.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A key range as defined by the v3 API: either a single key or a half-open interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// The single key, or the first key of the range.
    pub key: Bytes,
    /// The exclusive end of the range. Empty selects only `key`; a single zero byte selects all
    /// keys greater than or equal to `key`.
    pub range_end: Bytes,
}

/// The bounds of a range of keys.
pub type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Returns the first key after all keys with this prefix. If there is none, returns a single zero
/// byte, which denotes the end of the keyspace.
pub fn prefix_range_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|&byte| byte < u8::MAX) else { return vec![0] };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

impl KeyRange {
    /// Returns the range of a single key.
    pub fn one(key: impl Into<Bytes>) -> KeyRange {
        KeyRange { key: key.into(), range_end: Bytes::new() }
    }

    /// Returns the range of all keys that begin with `prefix`, which may be empty.
    pub fn of_prefix(prefix: &[u8]) -> KeyRange {
        let key = Bytes::copy_from_slice(if prefix.is_empty() { b"\0" } else { prefix });
        KeyRange { key, range_end: prefix_range_end(prefix).into() }
    }

    /// Returns the range of all keys that begin with `name` and a slash.
    pub fn children_of(name: &[u8]) -> KeyRange {
        let key = Bytes::from([name, b"/"].concat());
        KeyRange { key, range_end: Bytes::from([name, b"0"].concat()) } // '0' follows '/'
    }

    /// Returns whether the range is the single `key`.
    pub fn is_one(&self) -> bool {
        self.range_end.is_empty()
    }

    /// Returns whether the range has no upper bound.
    pub fn is_open(&self) -> bool {
        self.range_end.as_ref() == b"\0"
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() {
            return key == self.key.as_ref();
        }
        key >= self.key.as_ref() && (self.is_open() || key < self.range_end.as_ref())
    }

    /// Returns whether a key is in both ranges.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        let first = (&self.key).max(&other.key);
        self.contains(first) && other.contains(first)
    }

    /// Returns the bounds for a lookup in an ordered map. `None` if the range is empty.
    pub fn bounds(&self) -> Option<KeyBounds<'_>> {
        if self.is_one() {
            return Some((Included(&self.key), Included(&self.key)));
        }
        if self.is_open() {
            return Some((Included(&self.key), Unbounded));
        }
        (self.key < self.range_end).then_some((Included(&self.key), Excluded(&self.range_end)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_contains_the_same_keys_as_its_bounds() {
        for (key, end, probe, expected) in [
            ("a", "", "a", true),
            ("a", "", "aa", false),
            ("a", "c", "b", true),
            ("a", "c", "c", false),
            ("b", "\0", "z", true),
            ("b", "\0", "a", false),
            ("b", "\0\0", "c", false),
            ("b", "a", "b", false),
        ] {
            let range = KeyRange { key: key.into(), range_end: end.into() };
            assert_eq!(range.contains(probe.as_bytes()), expected, "{probe} in {key:?}..{end:?}");
            let within = range.bounds().is_some_and(|bounds| {
                std::ops::RangeBounds::<[u8]>::contains(&bounds, probe.as_bytes())
            });
            assert_eq!(within, expected, "{probe} in the bounds of {key:?}..{end:?}");
        }
    }
}
