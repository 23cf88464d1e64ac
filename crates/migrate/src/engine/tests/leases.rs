//! Situations in which the leases of the two clusters differ.

use std::time::Duration;

use super::{
    converge,
    network::Fault,
    situations::{assert_rejected, put, quiet, set},
    world::World,
};
use crate::engine::{
    Options,
    contract::{Access, Operation},
};

/// Grants a lease that outlasts the test.
fn grant_long(world: &World, side: usize, id: i64) {
    world.model(side).grant(id, 900, Duration::ZERO).unwrap();
}

#[test]
fn lease_ends_at_the_target_once_its_keys_are_gone() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    world.model(0).apply(&[set("x", "", 7)]);
    world.start(world.replicate());
    world.run_for(2000);
    assert!(world.model(1).leases.contains_key(&7));
    (0..600).for_each(|_| put(&mut world, 0, "backlog"));
    world.model(0).revoke(7);
    world.run_for(30_000);
    assert!(!world.model(1).leases.contains_key(&7));
    assert_eq!(world.run(world.switch()), "");
}

fn careful_switch(world: &World) -> Options {
    Options { allows_lease_expiry: false, ..world.switch() }
}

#[test]
fn lease_that_is_too_short_to_keep_alive_needs_a_flag_while_it_is_renewed() {
    let mut world = quiet(true);
    world.grant(1);
    let message = world.run(careful_switch(&world));
    assert!(message.contains("too short") && message.contains("--allow-lease-expiry"), "{message}");
    assert!(!world.network.log.borrow().iter().any(|event| event.contains("Switching")));
    world.end_lease(false);
    assert_eq!(world.run(careful_switch(&world)), "");
}

#[test]
fn cutover_without_a_running_process_misses_no_lease() {
    // The client of the shorter lease renews it after more than half of its TTL.
    for (ttl, expected) in [(20, "nothing would keep them alive"), (900, "--allow-lease-expiry")] {
        let mut world = quiet(false);
        world.network.has_stand_in.set(false);
        world.model(0).grant(7, ttl, Duration::ZERO).unwrap();
        let process = world.start(careful_switch(&world));
        world.run_for(17_000);
        world.model(0).renew(7, world.network.now.get());
        assert!(world.finish(&process).contains(expected));
        world.start(world.replicate());
        world.run_for(2000);
        assert_eq!(world.run(careful_switch(&world)), "");
    }
}

#[test]
fn lease_that_the_target_has_lost_is_granted_again_when_needed() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    world.start(world.replicate());
    world.run_for(2000);
    world.model(1).revoke(7);
    world.put(0, &["x".to_owned()], 7);
    world.run_for(2000);
    world.check_keys(1);
}

#[test]
fn leases_that_cannot_be_listed_are_renewed() {
    let mut world = quiet(true);
    world.model(0).is_blockable = false;
    world.grant(1);
    world.start(world.replicate());
    world.run_for(10_000);
    assert!(!world.network.log.borrow().iter().any(|event| event.contains("leases expire")));
    world.check_keys(1);
}

#[test]
fn shorter_lease_at_the_target_prevents_the_cutover() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    _ = world.model(1).grant(7, 100, Duration::ZERO);
    assert_rejected(&mut world, "missing or shorter");
}

#[test]
fn no_lease_is_granted_in_a_cluster_that_is_rejected() {
    let mut world = quiet(false);
    (0..400).for_each(|number| put(&mut world, 0, &format!("k{number}")));
    world.restore_snapshot();
    grant_long(&world, 0, 7);
    put(&mut world, 0, "z");
    put(&mut world, 1, "z");
    assert_rejected(&mut world, "contains keys that differ");
    assert!(world.model(1).leases.is_empty());
}

#[test]
fn older_copy_may_lack_keys_whose_leases_have_ended() {
    let mut world = quiet(false);
    let id = world.grant(1);
    world.restore_snapshot();
    world.model(1).revoke(id);
    (0..5).for_each(|_| put(&mut world, 0, "e"));
    world.may_renumber = true;
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn deleting_some_keys_of_a_lease_keeps_the_others() {
    let mut world = quiet(false);
    grant_long(&world, 0, 7);
    let keys = ["k1", "k2", "k3", "k4", "k5", "k6", "k7"];
    world.model(0).apply(&keys.map(|key| set(key, "", 7)));
    world.put(0, &["other".to_owned()], 7);
    world.restore_snapshot();
    world.model(0).apply(&keys.map(|key| Operation::set(key.into(), None)));
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn rollback_replaces_leases_that_expired_in_the_blocked_etcd() {
    let mut world = quiet(true);
    world.grant(2);
    assert_eq!(world.run(world.switch()), "");
    world.model(0).keeps_expired_leases = true;
    world.run_for(5000);
    assert_eq!(world.run(world.switch()), "");
    converge(&mut world);
}

#[test]
fn repeated_cutover_does_not_revive_an_ended_lease() {
    let mut world = quiet(true);
    grant_long(&world, 0, -1);
    let id = world.grant(1);
    assert_eq!(world.run(world.switch()), "");
    world.end_lease(true);
    world.run_for(5000);
    assert_eq!(world.run(Options { is_reverse: false, ..world.switch() }), "");
    assert!(!world.model(1).leases.contains_key(&id));
}

#[test]
fn repeated_cutover_fails_if_only_the_source_still_has_a_lease() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    world.put(0, &["x".to_owned()], 7);
    let options = world.switch();
    assert_eq!(world.run(options), "");
    world.model(1).revoke(7);
    put(&mut world, 1, "after");
    assert!(world.run(options).contains("lease 7: missing"));
    assert_eq!(world.model(1).content(b"x"), None, "another client may hold that lock by now");
    world.ledger.insert("x".into(), None);
    converge(&mut world);
    world.run_for(3000);
    assert!(!world.model(0).leases.contains_key(&7));
}

#[test]
fn lease_that_the_target_rejects_ends_the_run() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    world.model(1).access = Access::Full;
    assert!(world.run(world.replicate()).contains("space exceeded"));
}

#[test]
fn end_of_a_lease_with_many_keys_takes_one_revision() {
    let mut world = quiet(false);
    (0..2).for_each(|_| _ = world.grant(8));
    world.restore_snapshot();
    world.end_lease(true);
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn revision_without_a_position_can_use_a_lease_that_has_ended() {
    let mut world = quiet(true);
    grant_long(&world, 0, 7);
    world.model(0).apply(&["1", "2", "3", "4", "5", "6"].map(|key| set(key, "", 7)));
    world.model(0).revoke(7);
    world.may_renumber = true;
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn lease_in_use_outlasts_an_unreachable_source_or_is_reported() {
    for (begin, seconds) in [(0, 40), (5, 40), (6, 40), (7, 40), (5, 400)] {
        let mut world = quiet(true);
        world.model(0).grant(7, 12, Duration::ZERO).unwrap();
        let process = world.start(world.replicate());
        world.run_for(2000);
        assert_eq!(world.run(world.switch()), "");
        for second in 0..seconds + 30 {
            let now = world.network.now.get();
            if second == begin {
                world.network.stalled_until.set(now + Duration::from_secs(seconds));
            }
            assert!(second % 4 != 0 || world.model(0).renew(7, now) > 0);
            world.run_for(1000);
        }
        let is_kept = seconds < 300;
        assert_eq!(world.model(1).leases.contains_key(&7), is_kept);
        world.model(1).revoke(7); // the client moves and releases its lock
        let message = world.finish(&process);
        assert!(if is_kept { message.is_empty() } else { message.contains("two holders") });
    }
}

#[test]
fn restarted_process_passes_on_a_renewal_that_it_has_not_seen() {
    // The TTLs are 12 seconds and `LONG_TTL`.
    for scale in [1, 25] {
        let renew = |world: &mut World, side, millis: u64| {
            assert!(world.model(side).renew(7, world.network.now.get()) > 0);
            world.run_for(millis * scale);
        };
        let mut world = quiet(true);
        world.model(0).is_callboard = true; // a blocked etcd keeps expired leases
        world.model(0).grant(7, 12 * scale as i64, Duration::ZERO).unwrap();
        let options = world.replicate();
        let process = world.start(options);
        world.run_for(2000);
        assert_eq!(world.run(world.switch()), "");
        renew(&mut world, 0, 3900);
        process.fault.set(Some(Fault::Crash));
        world.run_for(100 * scale);
        // The client moves. Its third renewal there comes just as the lease would end at the source.
        renew(&mut world, 1, 4000);
        renew(&mut world, 1, 300);
        let mut process = world.start(options);
        world.run_for(3700 * scale);
        renew(&mut world, 1, 1000);
        assert!(world.model(0).leases.contains_key(&7), "a client that waits there gets the lock");
        // The client fails, and a supervisor restarts the process whenever it exits.
        for _ in 0..36 * scale {
            if world.exits.contains_key(&process.number) {
                process = world.start(options);
            }
            world.run_for(1000);
        }
        assert!((0..2).all(|side| !world.model(side).leases.contains_key(&7)));
    }
}
