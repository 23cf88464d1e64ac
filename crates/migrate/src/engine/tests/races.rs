//! Races that random timing rarely produces. Each test tries every moment in turn.

use std::time::Duration;

use super::{
    converge,
    model::VALUE_BYTES_MAX,
    network::Fault,
    situations::{put, quiet, set},
    world::World,
};
use crate::engine::{
    contract::{Access, DESTINATION_LEASE, Operation},
    position::mark,
};

/// Runs a test for delays of up to 1.5 seconds, each in a quiet world with a stored position.
fn at_every_moment(test: impl Fn(&mut World, u64)) {
    for delay in (0..1500).step_by(5) {
        let mut world = quiet(true);
        put(&mut world, 0, "e");
        let process = world.start(world.replicate());
        world.run_until(2000, |world| world.model(1).content(b"e").is_some());
        process.fault.set(Some(Fault::Crash));
        world.run_for(4000); // until the process no longer seems to be running
        world.may_renumber = true;
        test(&mut world, delay);
    }
}

fn many_keys() -> Vec<String> {
    (0..super::model::OPERATIONS_MAX).map(|number| format!("many{number}")).collect()
}

#[test]
fn paused_process_replicates_nothing_outdated() {
    at_every_moment(|world, delay| {
        world.put(0, &many_keys(), 0);
        let paused = world.start(world.replicate());
        world.run_for(delay);
        paused.is_paused.set(true);
        put(world, 0, "many0");
        world.start(world.replicate());
        world.run_for(2000);
        paused.is_paused.set(false);
        converge(world);
    });
}

#[test]
fn process_that_misses_two_cutovers_unblocks_no_cluster() {
    for is_reverse in [false, true] {
        at_every_moment(|world, delay| {
            if is_reverse {
                assert_eq!(world.run(world.switch()), "");
            }
            let paused = world.start(world.replicate());
            world.run_for(1000 + delay);
            paused.is_paused.set(true);
            for _ in 0..2 {
                assert_eq!(world.run(world.switch()), "");
            }
            paused.is_paused.set(false);
            world.run_for(6000);
            assert!(!world.model(1 - world.active).accepts_writes(), "both accept writes");
            assert_ne!(world.finish(&paused), "");
        });
    }
}

#[test]
fn paused_process_revokes_no_lease_that_is_in_use() {
    at_every_moment(|world, delay| {
        let lease = world.grant(0);
        world.put(0, &many_keys(), lease);
        let paused = world.start(world.replicate());
        world.run_for(2000);
        world.delete(0, "many");
        world.run_for(delay);
        paused.is_paused.set(true);
        world.put(0, &many_keys(), lease);
        assert_eq!(world.run(world.switch()), "");
        paused.is_paused.set(false);
        world.run_for(3000);
        world.check_keys(1);
    });
}

#[test]
fn range_delete_spares_other_keys_if_its_own_are_already_gone() {
    at_every_moment(|world, delay| {
        let deletes: Vec<_> =
            many_keys().into_iter().map(|key| Operation::set(key.into(), None)).collect();
        // As many other keys lie between the first deleted key and the last.
        let others: Vec<_> = many_keys().iter().map(|key| format!("many2/{key}")).collect();
        world.put(0, &others, 0);
        world.put(0, &many_keys(), 0);
        world.start(world.replicate());
        world.run_for(2000);
        world.ledger.retain(|key, _| deletes.iter().all(|it| it.key != key));
        world.model(0).apply(&deletes);
        world.run_for(delay);
        world.model(1).apply(&deletes); // as another process would
        world.run_for(2000);
        (0..2).for_each(|side| world.check_keys(side));
    });
}

#[test]
fn revision_without_a_position_is_recognized_after_a_compaction() {
    at_every_moment(|world, delay| {
        world.put(0, &many_keys(), 0);
        let process = world.start(world.replicate());
        world.run_for(delay);
        process.fault.set(Some(Fault::Crash));
        world.delete(0, "many");
        world.model(0).compact(i64::MAX);
        converge(world);
    });
}

#[test]
fn lease_that_ends_at_a_former_source_lives_on() {
    at_every_moment(|world, delay| {
        _ = world.model(0).grant(7, 900, Duration::ZERO);
        world.start(world.replicate());
        world.run_for(1000 + delay);
        world.model(0).access = Access::Switched;
        world.model(0).revoke(7);
        world.run_for(2000);
        assert!(world.model(1).leases.contains_key(&7));
    });
}

#[test]
fn busy_v2_copies_do_not_starve_replication() {
    let mut world = quiet(true);
    put(&mut world, 0, "e");
    world.start(world.replicate());
    world.run_for(1000);
    (0..200).for_each(|_| put(&mut world, 0, "hot"));
    for _ in 0..1500 {
        put(&mut world, 1, "v2");
        world.run_for(10);
    }
    world.check_keys(1);
}

#[test]
fn cutover_fails_if_differences_keep_appearing() {
    let mut world = quiet(false);
    let process = world.start(world.switch());
    for _ in 0..2000 {
        if world.model(1).content(b"a").is_some_and(|(value, _)| value != "wrong") {
            world.model(1).apply(&[set("a", "wrong", 0), mark(0)]);
        }
        world.run_for(5);
    }
    assert!(world.finish(&process).contains("a: different value"));
}

#[test]
fn repeated_cutover_notices_a_lease_that_lapses_meanwhile() {
    at_every_moment(|world, delay| {
        world.grant(1);
        let process = world.start(world.replicate());
        world.run_for(1000);
        process.fault.set(Some(Fault::Crash));
        (world.model(0).access, world.model(1).is_auth_enabled) = (Access::Switched, true);
        world.model(1).grant(DESTINATION_LEASE, 900, Duration::ZERO).unwrap();
        let process = world.start(world.switch());
        // Nothing can protect a lease after the last renewal, which follows this check.
        world.run_until(delay, |world| {
            world.network.log.borrow().iter().any(|it| it.contains("absent"))
        });
        process.is_paused.set(true);
        world.run_for(4000);
        process.is_paused.set(false);
        assert_eq!(world.finish(&process), "");
    });
}

#[test]
fn revisions_are_aligned_after_an_unnoticed_write_at_the_target() {
    at_every_moment(|world, delay| {
        put(world, 0, "f");
        world.model(0).access = Access::Switching;
        let process = world.start(world.switch());
        let revision = world.model(1).revision();
        world.run_until(delay, |world| world.model(1).revision() > revision);
        put(world, 1, "v2");
        world.run_until(1000, |world| world.model(1).content(b"f").is_some());
        process.fault.set(Some(Fault::Crash));
        assert_eq!(world.run(world.switch()), "");
    });
}

#[test]
fn change_without_a_position_is_not_taken_for_a_client_write() {
    let large = Operation::set("many0".into(), Some((vec![0; VALUE_BYTES_MAX].into(), 0)));
    let many: Vec<_> = many_keys()
        .into_iter()
        .map(|key| Operation::set(key.into(), Some(("".into(), 0))))
        .collect();
    for operations in [vec![large], many] {
        at_every_moment(|world, delay| {
            world.model(0).apply(&operations);
            let process = world.start(world.replicate());
            // Depending on the delay, this write displaces the change or renumbers the target first.
            world.run_for(delay / 2);
            world.model(1).apply(&[set("v2", "", 0)]);
            world.run_until(2000, |world| world.model(1).content(b"many0").is_some());
            process.fault.set(Some(Fault::Crash));
            world.delete(0, "many");
            assert_eq!(world.run(world.switch()), "");
        });
    }
}

#[test]
fn user_change_during_a_brief_cancellation_is_copied() {
    let mut world = quiet(true);
    let process = world.start(world.switch());
    world.run_until(5000, |world| world.model(1).is_auth_enabled); // the last checks are done
    world.model(0).set_alarm(Access::Switching, false);
    world.model(0).accounts += 1;
    assert_eq!(world.finish(&process), "");
    assert_eq!(world.model(1).accounts, 1);
}

#[test]
fn process_that_has_missed_a_cutover_exits() {
    for is_reversed in [false, true] {
        let mut world = quiet(true);
        let earlier = world.start(world.replicate());
        world.run_for(1000);
        earlier.is_paused.set(true);
        assert_eq!(world.run(world.switch()), "");
        if is_reversed {
            world.start(world.replicate());
            world.run_for(1000);
        }
        earlier.is_paused.set(false);
        assert_eq!(world.finish(&earlier), "");
    }
}
