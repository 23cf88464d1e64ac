//! Data that replication does not copy: etcd's v2 store, and writes made while it is not running.
//! In the model, v2 keys begin with `v2`, and `accounts == u32::MAX` means that the stores differ.

use std::time::Duration;

use super::{
    model::Model,
    situations::{position, put, quiet, replicate_once, set, switch_with},
    world::World,
};
use crate::engine::{Options, comparison::Clusters, contract::Access, position::Stored};

/// Returns the differences that prevent `--finish`, or `None` if it fails for lack of a position.
fn uncopied(world: &mut World) -> Option<Vec<String>> {
    world.call(async |process| {
        let [source, target] = &process.connect();
        let clusters = Clusters { source, target, is_reverse: false };
        let found = clusters.compare_uncopied(async |pair| Ok(pair.key.starts_with(b"v2"))).await;
        let differences = found.unwrap().differences;
        (!differences.iter().any(|it| it.starts_with("not compared"))).then_some(differences)
    })
}

#[test]
fn v2_keys_are_neither_copied_back_nor_deleted() {
    for (is_restored, is_copied_first) in [(false, true), (true, false), (false, false)] {
        let mut world = quiet(is_restored);
        if !is_copied_first {
            put(&mut world, 0, "replicated");
            replicate_once(&mut world);
        }
        world.model(1).apply(&["v2a", "v2b", "v2c", "v2d", "v2e"].map(|key| set(key, "1", 0)));
        world.model(0).apply(&[set("unused", "", 0)]);
        world.delete(0, "unused");
        put(&mut world, 0, "e");
        world.may_renumber = true;
        if is_restored {
            world.model(0).compact(i64::MAX);
        }
        assert_eq!(world.run(world.switch()), "");
        assert!(
            world.model(0).content(b"v2a").is_none() && world.model(1).content(b"v2a").is_some()
        );
    }
}

#[test]
fn v2_writes_during_or_after_a_cutover_make_it_fail() {
    let mut world = quiet(true);
    let message = switch_with(&mut world, |world| world.model(0).accounts = u32::MAX);
    assert!(message.contains("the v2 store") && world.model(0).accepts_writes(), "{message:?}");

    let mut world = quiet(true);
    let options = world.switch();
    assert_eq!(world.run(options), "");
    world.model(0).accounts = u32::MAX;
    assert!(world.run(options).contains("the v2 store"));
    assert_eq!(world.model(0).access, Access::Switched);
}

#[test]
fn only_uncopied_changes_of_the_old_cluster_prevent_finishing() {
    for is_reversed in [false, true] {
        let mut world = quiet(false);
        assert_eq!(uncopied(&mut world), None);
        _ = world.model(0).grant(7, 900, Duration::ZERO);
        world.put(0, &["leased".to_owned()], 7);
        replicate_once(&mut world);
        world.model(1).apply(&[set("v2", "1", 0)]);
        assert_eq!(world.run(world.switch()), "");
        if is_reversed {
            replicate_once(&mut world);
        }
        for key in ["a", "new"] {
            put(&mut world, 1, key);
        }
        world.delete(1, "b");
        world.model(0).revoke(7);
        assert_eq!(uncopied(&mut world), Some(Vec::new()));

        world.model(0).access = Access::Accepted;
        put(&mut world, 0, "c");
        world.delete(0, "d");
        let expected = ["c: different value", "d: only in the new cluster"].map(str::to_owned);
        assert_eq!(uncopied(&mut world), Some(expected.to_vec()));
    }
}

#[test]
fn position_left_in_a_blocked_cluster_is_not_compared_from() {
    let mut world = quiet(false);
    for _ in 0..3 {
        let active = world.active;
        put(&mut world, active, "e");
        assert_eq!(world.run(world.switch()), "");
    }
    world.delete(1, "callboard/");
    assert_eq!(uncopied(&mut world), None);
}

#[test]
fn cutover_revision_survives_the_reversal() {
    let mut world = quiet(false);
    replicate_once(&mut world);
    world.model(1).apply(&[set("v2", "1", 0)]);
    replicate_once(&mut world);
    assert!(position(&world).is_partial);
    assert_eq!(world.run(world.switch()), "");
    let cutover = world.model(1).revision();
    put(&mut world, 1, "later");
    replicate_once(&mut world);
    let stored = world.call(async |process| Stored::read(&process.connect()[1]).await.unwrap());
    assert_eq!(stored.cutover_revision(), cutover);
}

#[test]
fn position_advances_past_v2_copies() {
    let mut world = quiet(false);
    world.start(world.replicate());
    for key in ["v2a", "v2b", "v2c"] {
        world.run_for(2000);
        world.model(1).apply(&[set(key, "1", 0)]);
    }
    world.run_for(2000);
    let expected_at = position(&world).expected_at;
    assert_eq!(expected_at, world.model(1).revision());
}

#[test]
fn a_source_that_has_lost_its_data_is_not_copied() {
    let mut world = quiet(false);
    replicate_once(&mut world);
    *world.model(0) = Model::new(false);
    for number in 0..20 {
        put(&mut world, 0, &format!("heartbeat{number}"));
    }
    let message = world.run(world.switch());
    assert!(message.contains("no record shows that they are copies"), "{message:?}");
    assert!(world.model(1).content(b"a").is_some());
}

#[test]
fn a_cutover_does_not_delete_most_keys_as_a_repair() {
    let mut world = quiet(false);
    replicate_once(&mut world);
    // The source's new history has no key that could contradict the copy.
    *world.model(0) = Model::new(false);
    for _ in 0..10 {
        put(&mut world, 0, "heartbeat");
        world.delete(0, "heartbeat");
    }
    let message = world.run(world.switch());
    assert!(message.contains("no record shows that they are copies"), "{message:?}");
    assert!(world.model(1).content(b"a").is_some());
}

#[test]
fn the_old_cluster_is_compacted_after_the_new_one() {
    let mut world = quiet(true);
    assert_eq!(world.run(world.switch()), "");
    world.start(world.replicate());
    let before = world.model(0).revision();
    for _ in 0..3 {
        world.run_for(3000);
        put(&mut world, 1, "a");
    }
    assert!(world.model(0).compacted() < before);
    for _ in 0..2 {
        world.run_for(3000);
        put(&mut world, 1, "a");
        world.model(1).compact(i64::MAX);
    }
    world.run_for(3000);
    assert!(world.model(0).compacted() > before);
}

#[test]
fn writes_that_a_restored_source_has_lost_are_only_discarded_on_request() {
    for (is_restored, later_writes) in [(true, 0), (true, 9), (false, 0), (false, 9)] {
        let mut world = quiet(is_restored);
        assert_eq!(world.run(world.switch()), "");
        let older = world.model(1).clone();
        world.model(1).apply(&[set("a", "lost", 0), set("e", "lost", 0)]);
        replicate_once(&mut world);
        *world.model(1) = older;
        (0..later_writes).for_each(|_| put(&mut world, 1, "later"));
        assert_eq!(uncopied(&mut world).unwrap().len(), 2);
        for options in [world.replicate(), world.switch()] {
            assert!(world.run(options).contains("has lost changes"));
        }
        assert!(world.model(0).content(b"e").is_some());
        world.may_renumber = true;
        assert_eq!(world.run(Options { may_overwrite: true, ..world.switch() }), "");
        assert_eq!(world.model(0).content(b"e"), None);
    }
}
