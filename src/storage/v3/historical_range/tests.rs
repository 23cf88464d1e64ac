//! Reads ranges at all revisions of a history.

use super::*;
use crate::storage::test_store::{TestStore, keys, shown};

/// Every revision stays readable after keys are changed, deleted and recreated.
#[test]
fn every_revision_can_be_read() {
    let mut store = TestStore::new();
    store.put("a", "1"); // 2
    store.put("b", "1"); // 3
    store.put("c", "1"); // 4
    store.put("b", "2"); // 5
    store.delete("a"); // 6
    store.put("a", "2"); // created again
    store.delete("b.."); // deletes two keys
    store.put("bb", "1"); // a new key between others
    store.put("bb", "2"); // 10
    for (revision, all, from_b_to_c, b, a) in [
        (1, "", "", "", ""),
        (2, "a=1", "", "", "a=1"),
        (3, "a=1 b=1", "b=1", "b=1", "a=1"),
        (4, "a=1 b=1 c=1", "b=1", "b=1", "a=1"),
        (5, "a=1 b=2 c=1", "b=2", "b=2", "a=1"),
        (6, "b=2 c=1", "b=2", "b=2", ""),
        (7, "a=2 b=2 c=1", "b=2", "b=2", "a=2"),
        (8, "a=2", "", "", "a=2"),
        (9, "a=2 bb=1", "bb=1", "", "a=2"),
        (10, "a=2 bb=2", "bb=2", "", "a=2"),
    ] {
        assert_eq!(store.read("\0..", revision), all, "all at {revision}");
        assert_eq!(store.read("b..c", revision), from_b_to_c, "b..c at {revision}");
        assert_eq!(store.read("b", revision), b, "b at {revision}");
        assert_eq!(store.read("a", revision), a, "a at {revision}");
        let text = |text: &str| {
            let range = RangeAtRevision::new(&store.state, &keys(text), Revision(revision as u64));
            (shown(range.iter(&store.state, None)), range.count(&store.state))
        };
        for (range, expected) in [("\0..", all), ("b..c", from_b_to_c), ("b", b), ("a", a)] {
            let count = expected.split_whitespace().count();
            assert_eq!(text(range), (expected.to_owned(), count), "{range} at {revision}");
        }
    }
    assert_eq!(store.read("c..b", 3), "", "a reversed range");
    assert_eq!(store.read("a", 11), V3Error::FutureRevision.to_string());
}

#[test]
fn a_count_undoes_only_its_part_of_a_large_revision() {
    let mut store = TestStore::new();
    for number in 0..2 * SCANNED_CHANGES_MAX {
        store.put(&format!("k{number:03}"), "1");
    }
    let before = store.state.revision;
    store.delete("k010..");
    for (range, expected) in [("k..", 2 * SCANNED_CHANGES_MAX), ("k005..k020", 15), ("l..", 0)] {
        assert_eq!(count_at(&store.state, &keys(range), before), expected, "{range}");
    }
}

/// The compacted revision itself can be read, but none before it.
#[test]
fn revisions_before_the_compacted_one_cannot_be_read() {
    let mut store = TestStore::new();
    store.put("a", "1"); // 2
    store.put("a", "2"); // 3
    store.delete("a"); // 4
    store.put("a", "3"); // 5
    store.compact(3).unwrap();
    for freed in [false, true] {
        assert_eq!(store.read("a", 2), V3Error::Compacted.to_string());
        assert_eq!(store.read("a", 3), "a=2", "freed: {freed}");
        assert_eq!(store.read("a..", 3), "a=2");
        assert_eq!(store.read("a", 4), "");
        assert_eq!(store.read("a", 5), "a=3");
        store.state.free_compacted(usize::MAX);
    }
    store.compact(5).unwrap();
    store.state.free_compacted(usize::MAX);
    assert_eq!(store.read("a", 5), "a=3");
    assert_eq!(store.read("a", 4), V3Error::Compacted.to_string());
}

/// Iteration can resume after any key.
#[test]
fn iteration_continues_after_any_key() {
    let mut store = TestStore::new();
    for key in ["a", "b", "c", "d"] {
        store.put(key, "1");
    }
    let before = store.state.revision;
    store.delete("b");
    store.put("c", "2");
    store.put("cc", "1");
    for (revision, after, expected) in [
        (before, "a", "b=1 c=1 d=1"),
        (before, "b", "c=1 d=1"),
        (before, "bb", "c=1 d=1"),
        (before, "c", "d=1"),
        (before, "d", ""),
        (store.state.revision, "a", "c=2 cc=1 d=1"),
        (store.state.revision, "c", "cc=1 d=1"),
    ] {
        let range = RangeAtRevision::new(&store.state, &keys("a.."), revision);
        let actual = shown(range.iter(&store.state, Some(after.as_bytes())));
        assert_eq!(actual, expected, "after {after} at {revision}");
    }
    let one = RangeAtRevision::new(&store.state, &keys("c"), store.state.revision);
    assert_eq!(shown(one.iter(&store.state, Some(b"c"))), "");
}

/// The sort compares 16 bytes after the common prefix, and the whole keys only if those are equal.
#[test]
fn replaced_keys_are_in_order_however_long_they_agree() {
    let (mut store, long) = (TestStore::new(), "x".repeat(20));
    let names = ["", "\0", "\0\0", "a", &format!("{long}a"), &format!("{long}b"), "y"];
    let names = names.map(|name| format!("app/{name}"));
    let before = names.iter().map(|name| store.put(name, "1")).last().unwrap();
    for name in names.iter().rev() {
        store.put(name, "2");
    }
    let range = RangeAtRevision::new(&store.state, &keys("a.."), before);
    let found: Vec<_> = range.iter(&store.state, None).map(|it| (it.key(), it.value())).collect();
    assert_eq!(found, names.each_ref().map(|name| (name.as_bytes(), &b"1"[..])));
}

#[test]
fn a_narrowed_range_undoes_only_the_changes_to_its_keys() {
    let mut store = TestStore::new();
    let before = ["a", "c", "e"].map(|key| store.put(key, "1"))[2];
    for key in ["a", "e", "d", "b"] {
        store.delete(key);
        store.put(key, "2");
    }
    store.delete("c");
    let range = RangeAtRevision::new(&store.state, &keys("a.."), before);
    for (part, expected, count) in [("b..", "c=1 e=1", 2), ("d..", "e=1", 1), ("f..", "", 0)] {
        let part = range.narrowed(keys(part));
        assert_eq!(shown(part.iter(&store.state, None)), expected);
        assert_eq!(part.count(&store.state), count);
    }
}
