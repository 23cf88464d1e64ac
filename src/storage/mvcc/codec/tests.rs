//! Tests the fast decoder and the rejection of invalid records.

use super::*;
use crate::storage::test_store::TestStore;

#[test]
fn the_fast_decoder_agrees_with_serde() {
    let inline = |number: u64, sub| InlineKey {
        key: b"/a",
        value: &[9; 300],
        create: Revision(number),
        modified: Revision(number),
        version: number,
        lease: LeaseId((number >> 1) as i64),
        expires: UnixNanos(number),
        sub,
    };
    let versions = |number| {
        [
            KeyWire { at: Some((Revision(number), 3)), inline: None },
            KeyWire { at: None, inline: Some(inline(number, 0)) },
            KeyWire { at: None, inline: Some(inline(number, 1 << 20)) },
            KeyWire { at: None, inline: None },
        ]
    };
    let encoded = |wire: &dyn ErasedSerialize| {
        let mut bytes = Vec::new();
        wire.write(&mut bytes);
        bytes
    };
    for number in [0, 127, 128, 256, 1 << 16, 1 << 32, u64::MAX] {
        for version in versions(number) {
            let bytes = encoded(&(KEY, version));
            let read = fast_path::key(&bytes).expect("the usual encoding");
            assert_eq!(encoded(&(KEY, read)), bytes);
            assert!(fast_path::key(&bytes[..bytes.len() - 1]).is_none());
        }
        let change = |before, sub| ChangeWire { before, after: Some(inline(number, sub)) };
        let mut changes: Vec<_> =
            versions(number).into_iter().map(|before| change(Some(before), 1)).collect();
        changes.extend([change(None, 0), ChangeWire { before: None, after: None }]);
        changes.extend((0..number.min(200)).map(|_| change(None, 0))); // a longer array header
        let wire = RevisionWire {
            kind: REVISION,
            revision: Revision(number),
            time: UnixNanos(number),
            action: 5,
            refresh: number == 128,
            changes,
            dir: None,
        };
        let bytes = encoded(&wire);
        let read = fast_path::revision(&bytes).expect("the usual encoding");
        assert_eq!(encoded(&read), bytes);
        assert!(fast_path::revision(&bytes[..bytes.len() - 1]).is_none());
    }
}

#[test]
fn prepared_versions_give_the_same_state() {
    let mut store = TestStore::new();
    let compacted = ["a", "b", "c", "d"].map(|key| store.put(key, "old"))[3];
    store.compact(compacted.0 as i64).unwrap();
    store.put("a", "new");
    store.delete("a..c");
    store.v2_set("/dir/key", 10);
    let mut records = Vec::new();
    let Ok(()) = encode(&store.state, |record| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    });
    for len in 1..=records.len() {
        let mut loader = Loader::default();
        for (number, chunk) in records.chunks(len).enumerate() {
            let prepared = chunk.iter().map(Vec::as_slice).filter(|_| number % 2 == 0);
            loader.use_prepared(PreparedVersions::of(prepared));
            for record in chunk {
                loader.push(record).unwrap();
            }
        }
        assert_eq!(digest(&loader.finish().unwrap()), digest(&store.state), "{len}");
    }
}

#[test]
fn a_version_with_an_impossible_revision_is_rejected() {
    let mut records = Vec::new();
    let keep = |record: &[u8]| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    };
    let Ok(()) = encode(&State { revision: Revision(5), ..State::new(Vec::new()) }, keep);
    let key = |modified| KeyWire {
        at: None,
        inline: Some(InlineKey {
            key: b"/a",
            value: b"1",
            create: Revision(2),
            modified: Revision(modified),
            version: 1,
            lease: LeaseId(0),
            expires: UnixNanos(0),
            sub: 0,
        }),
    };
    for (modified, is_valid) in [(0, false), (1, false), (2, true), (5, true), (6, false)] {
        let mut loader = Loader::default();
        loader.push(&records[0]).expect("the head");
        let record = rmp_serde::to_vec(&(KEY, key(modified))).expect("plain data");
        assert_eq!(loader.push(&record).is_ok(), is_valid, "revision {modified}");
    }
}

#[test]
fn the_record_of_the_compacted_revision_is_kept() {
    let mut store = TestStore::new();
    store.put("a", "1");
    store.delete("a");
    store.put("b", "1");
    store.compact(3).expect("the revision exists");
    let mut records = Vec::new();
    let Ok(()) = encode(&store.state, |record| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    });
    let load = |records: &[Vec<u8>]| {
        let mut loader = Loader::default();
        records.iter().try_for_each(|record| loader.push(record))?;
        loader.finish()
    };
    let at = records.iter().position(|record| record[1] == COMPACTED).expect("the record exists");
    let loaded = load(&records).expect("the records are unmodified");
    assert!(loaded.compacted_record().is_some_and(|record| record.changes[0].after.is_none()));
    assert_eq!(loaded.compacted_record(), store.state.compacted_record());
    assert_eq!(digest(&loaded), digest(&store.state));

    let without: Vec<_> = [&records[..at], &records[at + 1..]].concat();
    let early = load(&without).expect("older snapshots lack the record");
    assert!(early.compacted_record().is_none());
    assert_eq!(digest(&early), digest(&store.state), "the digest ignores the record");
    let mut twice = records.clone();
    twice.insert(at, records[at].clone());
    assert!(load(&twice).is_err());
    let mut late = without;
    late.insert(at + 1, records[at].clone());
    assert!(load(&late).is_err());
}

/// Returns a store whose last revision deletes 3,000 compacted keys, some with a negative lease ID.
fn store_with_large_deletion() -> TestStore {
    let mut store = TestStore::new();
    store.grant(-7).unwrap();
    for key in 0..3000 {
        store.put(&format!("k{key}"), &"v".repeat(key % 500));
        if key % 100 == 0 {
            store.put_on(&format!("k{key}"), -7).unwrap();
        }
    }
    store.put("z", "kept");
    store.compact(store.state.revision.0 as i64 - 10).unwrap();
    assert_eq!(store.delete("k..l"), 3000);
    store
}

#[test]
fn a_large_revision_has_the_same_bytes_in_parts_of_any_size() {
    let state = store_with_large_deletion().state;
    let deletion = state.history.last().unwrap();
    let mut whole = Vec::new();
    revision_wire(&state, REVISION, deletion, &deletion.changes).write(&mut whole);
    let (mut records, mut longest_part) = (Vec::new(), 0);
    let Ok(()) = encode(&state, |record| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    });
    digest_with(&state, &mut |len| longest_part = longest_part.max(len));
    assert!(records.contains(&whole) && longest_part < whole.len() / 2);

    for part_len in [1, 7, 1000, 300_000] {
        let mut loader = Loader::default();
        for record in &records {
            let mut remaining = record.len();
            for part in record.chunks(part_len) {
                remaining -= part.len();
                loader.push_part(part, remaining as u64).unwrap();
            }
        }
        let loaded = loader.finish().unwrap();
        assert!(loaded.history.last() == Some(deletion) && digest(&loaded) == digest(&state));
    }
    let mut loader = Loader::default();
    records.iter().take_while(|it| **it != whole).try_for_each(|it| loader.push(it)).unwrap();
    loader.push_part(&whole[..1000], 1000).unwrap();
    assert!(loader.push_part(&whole[1000..2000], 0).is_err(), "changes are missing");
}

#[test]
fn a_loaded_state_shares_versions_until_they_are_relocated() {
    let state = Arc::new(store_with_large_deletion().state);
    let mut loader = Loader::sharing(Arc::clone(&state));
    encode_parts(&state, |part, remaining| loader.push_part(part, remaining)).unwrap();
    let mut loaded = loader.finish().unwrap();
    let address = |state: &State| state.key(b"z").unwrap().value().as_ptr();
    assert_eq!(address(&loaded), address(&state));
    loaded.compact(loaded.revision).unwrap();
    let before = digest(&loaded);
    assert_eq!(loaded.relocate_keys(None).as_deref(), Some(&b"z"[..]));
    assert_eq!(loaded.relocate_keys(Some(b"z")), None);
    assert_eq!(loaded.clone().relocate_keys(Some(b"")).as_deref(), Some(&b"z"[..]));
    assert!(address(&loaded) != address(&state) && digest(&loaded) == before);
}
