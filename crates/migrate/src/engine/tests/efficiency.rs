//! Bounds on the time, the revisions and the memory that a migration uses.

use std::time::Duration;

use super::situations::{position, put, quiet, replicate_once, set, switch_with};
use crate::engine::{Options, contract::Operation};

#[test]
fn revision_gap_is_closed_in_few_steps() {
    for is_callboard in [true, false] {
        let mut world = quiet(false);
        world.model(1).is_callboard = is_callboard;
        world.model(0).raise_revision(2000);
        put(&mut world, 0, "e");
        assert_eq!(world.run(world.switch()), "");
        assert!(world.network.now.get() < Duration::from_secs(10));
        assert!(!is_callboard || world.network.writes.get() < 100);
    }
}

#[test]
fn idle_source_is_blocked_for_less_than_a_second() {
    let (mut world, mut blocked_at) = (quiet(true), Duration::ZERO);
    assert_eq!(switch_with(&mut world, |world| blocked_at = world.network.now.get()), "");
    assert!(world.network.now.get() < blocked_at + Duration::from_secs(1));
}

#[test]
fn updates_of_a_renumbered_target_share_transactions() {
    let mut world = quiet(false);
    (0..40).for_each(|number| put(&mut world, 0, &format!("key{number}")));
    replicate_once(&mut world);
    for is_compacted in [true, false] {
        (0..40).for_each(|number| put(&mut world, 0, &format!("key{number}")));
        world.model(0).compact(if is_compacted { i64::MAX } else { 0 });
        let before = world.model(1).revision();
        replicate_once(&mut world);
        world.check_keys(1);
        assert!(world.model(1).revision() < before + 20);
    }
}

#[test]
fn copy_changes_keys_before_it_has_read_all_keys() {
    let mut world = quiet(false);
    world.model(1).apply(&[Operation::set(vec![b'A'; 2 << 20].into(), Some(("".into(), 0)))]);
    let process = world.start(Options { may_overwrite: true, ..world.replicate() });
    world.run_until(2000, |world| world.model(1).revision() > 2);
    assert_eq!(process.status.keys.get(), 1);
}

#[test]
fn reversal_needs_no_copy() {
    let mut world = quiet(false);
    assert_eq!(world.run(world.switch()), "");
    let notes = replicate_once(&mut world);
    assert!(!notes.contains("comparing all keys"), "{notes}");
}

#[test]
fn range_delete_leaves_room_for_the_position() {
    let mut world = quiet(false);
    (0..9).for_each(|number| put(&mut world, 0, &format!("many{number}")));
    world.restore_snapshot();
    world.delete(0, "many");
    replicate_once(&mut world);
    assert_eq!(position(&world).revision, world.model(0).revision());
}

#[test]
fn revision_with_many_operations_stores_its_position() {
    let mut world = quiet(true);
    (0..2).for_each(|side| world.model(side).has_nesting = true);
    let keys: Vec<_> = (0..9).rev().map(|number| format!("many{number}")).collect();
    world.put(0, &keys, 0);
    replicate_once(&mut world);
    assert_eq!(position(&world).revision, world.model(0).revision());
    assert_eq!(world.model(1).revision(), world.model(0).revision());
}

#[test]
fn revision_with_too_many_bytes_is_split() {
    let mut world = quiet(true);
    let large = |key| Operation { content: Some((vec![0; 60].into(), 0)), ..set(key, "", 0) };
    world.model(0).apply(&["x", "y"].map(large));
    world.may_renumber = true;
    assert_eq!(world.run(world.switch()), "");
}
