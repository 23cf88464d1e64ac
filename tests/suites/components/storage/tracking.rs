//! Record formats 3 and 4, which have the versions of tracked keys.

use callboard::{
    storage::{
        mvcc::{State, codec, kept::ChangeId},
        state_file,
        v3::{self, Comparison, Selection},
    },
    types::{ClusterId, MemberId, Revision},
};

use super::shared_paths::{apply, run, through_golden_snapshot};

const END: ChangeId = ChangeId { revision: Revision(u64::MAX), position: 0 };

fn format_of(state: &State) -> u32 {
    state_file::meta_of(state, ClusterId(1), MemberId(1)).state_version
}

/// Returns a state with every kind of kept change.
fn tracked_state() -> State {
    let mut state = State::new(Vec::new());
    run(&mut state, "raise, put /t/a");
    assert_eq!(format_of(&state), 2);
    run(&mut state, "track /t/, set-as-ann /t/a, set-ttl /t/a, put /t/a, put /t/b, set /t/b");
    run(&mut state, "purge /t/b, compact, del /t/a");
    state
}

#[test]
fn the_versions_are_stored_as_in_the_golden_snapshot() {
    let loaded = through_golden_snapshot(&tracked_state(), "state-v3/tracked.snap.hex");
    assert_eq!((format_of(&loaded), loaded.check_consistency()), (3, Ok(())));
    let keys = Selection { key: "/t/".into(), is_prefix: true };
    let listed = v3::list_changes(&loaded, &keys, END).map(|change| {
        let value = change.after.map_or("-".to_owned(), |it| it.1.escape_ascii().to_string());
        let (key, user) = (change.key.escape_ascii(), change.user.unwrap_or("?"));
        format!("{} {user} {key} {value}", change.id.revision)
    });
    let expected = "8 ? /t/a -, 7 ? /t/b 2, 5 ? /t/a 3, 4 ? /t/a 2, 3 ann /t/a 2, 2 ? /t/a 3";
    assert_eq!(listed.collect::<Vec<_>>().join(", "), expected);
}

#[test]
fn a_state_of_format_3_keeps_its_versions_in_format_4() {
    let mut state = through_golden_snapshot(&tracked_state(), "state-v3/tracked.snap.hex");
    let keys = Selection { key: "/t/".into(), is_prefix: true };
    let ids = |state| v3::list_changes(state, &keys, END).map(|it| it.id).collect::<Vec<_>>();
    let before = state.clone();
    run(&mut state, "discard-from-largest");
    let loaded = through_golden_snapshot(&state, "state-v4/tracked.snap.hex");
    assert_eq!((format_of(&loaded), loaded.check_consistency()), (4, Ok(())));
    assert!(loaded.kept().unwrap().discards_from_largest);
    assert_eq!(ids(&loaded), ids(&before));
}

#[test]
fn a_purged_value_stays_hidden_in_a_state_from_a_snapshot() {
    let mut state = State::new(Vec::new());
    run(&mut state, "track /t/, put /t/a, set /t/a, purge /t/a");
    let mut loader = codec::Loader::default();
    codec::encode(&state, |record| loader.push(record)).unwrap();
    let mut loaded = loader.finish().unwrap();
    assert_eq!(codec::digest(&loaded), codec::digest(&state));
    run(&mut loaded, "put /t/b, purge /t/b");
    for state in [state, loaded] {
        assert_eq!(
            [2, 3].map(|at| v3::may_be_purged_at(&state, b"/t/a", Revision(at))),
            [true, false]
        );
    }
}

#[test]
fn corrupt_records_cause_no_panic() {
    let mut records = Vec::new();
    let Ok(()) = codec::encode(&tracked_state(), |record| {
        records.push(record.to_vec());
        Ok::<(), !>(())
    });
    let load = |at: usize, replacement: &[u8]| {
        let mut loader = codec::Loader::default();
        for (number, record) in records.iter().enumerate() {
            loader.push(if number == at { replacement } else { record }).ok()?;
        }
        loader.finish().ok()
    };
    let keys = Selection { key: "/t/".into(), is_prefix: true };
    for (at, record) in records.iter().enumerate().filter(|(_, record)| record[1] >= 8) {
        for byte in 0..record.len() {
            assert!(load(at, &record[..byte]).is_none(), "record {at}, cut to {byte} bytes");
            for bit in 0..8 {
                let mut corrupt = record.clone();
                corrupt[byte] ^= 1 << bit;
                let Some(mut state) = load(at, &corrupt) else { continue };
                for step in ["put /t/a", "set /t/b", "purge /t/a", "track /t"] {
                    apply(&mut state, step);
                }
                v3::list_changes(&state, &keys, END).for_each(drop);
                let comparison = Comparison::new(&state, &keys, [Revision(3), state.revision]);
                _ = comparison.map(|it| it.after(None).count());
            }
        }
    }
}
