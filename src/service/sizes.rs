//! The sizes that limit requests and pages. They are those of the v3 messages, whichever API is used,
//! so that a limit means the same on all of them.

use crate::storage::mvcc::record::KeyHead;

/// Returns the size of a field with a number or a flag.
pub fn number(number: impl Into<i64>) -> usize {
    match number.into() {
        0 => 0,
        number => 1 + varint(number as u64),
    }
}

/// Returns the size of a field with a key, a value or a name.
pub fn bytes(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { nested(bytes.len()) }
}

/// Returns the size of a field whose own fields have this size.
pub fn nested(size: usize) -> usize {
    1 + varint(size as u64) + size
}

/// Returns the size of a version of a key.
pub fn version(key: &[u8], head: &KeyHead, value: &[u8]) -> usize {
    let counters = [head.create_revision.0, head.mod_revision.0, head.version];
    let counters: usize = counters.into_iter().map(|counter| number(counter as i64)).sum();
    bytes(key) + counters + bytes(value) + number(head.lease.0)
}

/// A number takes one byte for every seven bits.
fn varint(number: u64) -> usize {
    number.max(1).ilog2() as usize / 7 + 1
}
