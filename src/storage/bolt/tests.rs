//! Tests that databases round-trip, and that a corrupt database yields an error and never more data
//! than was written.

use std::{collections::BTreeMap, ops::ControlFlow, path::Path};

use super::{BoltError, Database, Writer, page::PAGE_BYTES, write};
use crate::storage::sim_disk::SimDisk;

type Map = BTreeMap<Vec<u8>, Vec<u8>>;

const PATH: &str = "/db";

fn database(buckets: &[(&'static str, Map)]) -> Vec<u8> {
    let fill = |writer: &mut Writer<'_>| {
        for (name, items) in buckets {
            writer.bucket(name, |bucket| {
                items.iter().try_for_each(|(key, value)| bucket.put(key, value))
            })?;
        }
        ControlFlow::Continue(())
    };
    let mut bytes = Vec::new();
    let written = write(fill, &mut |chunk| {
        bytes.extend_from_slice(chunk);
        ControlFlow::Continue(())
    });
    assert!(written.is_continue());
    bytes
}

fn read(bytes: &[u8], name: &str) -> Result<Option<Map>, BoltError> {
    let disk = SimDisk::new();
    disk.put(Path::new(PATH), bytes);
    let database = Database::open(&disk, Path::new(PATH))?;
    let mut items = Map::new();
    let found = database.visit(name, |item| {
        items.insert(item.key.to_vec(), item.value.to_vec());
        Ok::<_, BoltError>(())
    })?;
    Ok(found.then_some(items))
}

fn numbered(count: u32, key: usize, value: impl Fn(u32) -> usize) -> Map {
    let item = |n: u32| {
        let name = [&n.to_be_bytes()[..], &vec![b'k'; key]].concat();
        (name, vec![n as u8; value(n)])
    };
    (0..count).map(item).collect()
}

#[test]
fn buckets_round_trip() {
    for (name, items) in [
        ("nothing", Map::new()),
        ("one", numbered(1, 1, |_| 0)),
        ("a page", numbered(100, 4, |_| 8)),
        ("two levels", numbered(3000, 13, |n| n as usize % 40)),
        ("three levels", numbered(30_000, 13, |_| 40)),
        ("values larger than pages", numbered(40, 13, |n| n as usize * 977)),
        ("keys larger than pages", numbered(30, 5000, |_| 3)),
        ("an exactly full page", numbered(2, 0, |_| (PAGE_BYTES - 16) / 2 - 20)),
    ] {
        let small = numbered(3, 1, |_| 1);
        let buckets = [("a", small.clone()), ("b", items.clone()), ("c", small.clone())];
        let bytes = database(&buckets);
        assert_eq!(bytes.len() % PAGE_BYTES, 0, "{name}");
        for (bucket, expected) in [("a", &small), ("b", &items), ("c", &small)] {
            let read = read(&bytes, bucket).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(read.as_ref() == Some(expected), "{name}: bucket {bucket}");
        }
        assert_eq!(read(&bytes, "d").unwrap(), None, "{name}");
    }
}

/// bbolt panics when a key is deleted below a branch that has a single child.
#[test]
fn every_branch_has_at_least_two_children() {
    let mut branches = 0;
    for count in (100..700).step_by(7) {
        let bytes = database(&[("b", numbered(count, 1000, |_| 900))]);
        for page in bytes.chunks(PAGE_BYTES).skip(2) {
            let is_branch = page[8] == 1 && page[9] == 0;
            branches += usize::from(is_branch);
            assert!(!is_branch || page[10] >= 2, "{count} items");
        }
        assert!(read(&bytes, "b").unwrap().is_some_and(|items| items.len() == count as usize));
    }
    assert!(branches > 0, "no branch page was checked");
}

#[test]
fn writing_stops_when_the_sink_breaks() {
    let items = numbered(5000, 4, |_| 100);
    let mut chunks = 0;
    let written = write(
        |writer| writer.bucket("b", |bucket| items.iter().try_for_each(|(k, v)| bucket.put(k, v))),
        &mut |_| {
            chunks += 1;
            if chunks == 3 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        },
    );
    assert!(written.is_break() && chunks == 3);
}

/// Pages have no checksum, so a flipped bit can go undetected. Reading must then return an error or
/// data, but not panic.
#[test]
fn corrupt_file_never_causes_a_panic() {
    let bytes = database(&[("a", numbered(2, 1, |_| 5000)), ("b", numbered(300, 4, |_| 10))]);
    // The zeros after a page's contents are never read.
    for at in (0..bytes.len()).filter(|&at| bytes[at] != 0 || at % PAGE_BYTES < 64) {
        for flip in [1, 0x80] {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= flip;
            let read = read(&corrupt, if at % 2 == 0 { "a" } else { "b" });
            assert!(!matches!(read, Err(BoltError::Disk(_))), "byte {at}");
        }
    }
    for len in (0..bytes.len()).step_by(61) {
        assert!(read(&bytes[..len], "a").is_err(), "truncated to {len}");
    }
}

/// A branch that is its own child, or whose children are all the same page, is an error.
#[test]
fn circular_references_are_rejected() {
    let bytes = database(&[("b", numbered(3000, 13, |_| 40))]);
    let branch = bytes.chunks(PAGE_BYTES).position(|page| page[8] == 1 && page[9] == 0).unwrap();
    for target in [branch, 2, 3] {
        let mut corrupt = bytes.clone();
        let page = &mut corrupt[branch * PAGE_BYTES..];
        let count = usize::from(u16::from_le_bytes([page[10], page[11]]));
        for child in 0..count {
            page[16 + child * 16 + 8..][..8].copy_from_slice(&(target as u64).to_le_bytes());
        }
        let error = read(&corrupt, "b").unwrap_err().to_string();
        assert!(error.contains("twice") || error.contains("out of order"), "{error}");
    }
}
