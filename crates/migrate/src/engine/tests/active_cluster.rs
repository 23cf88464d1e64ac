//! Nothing that happens in one cluster destroys the keys or the locks that clients use in the other.

use std::time::Duration;

use super::{
    model::Model,
    network::Fault,
    prepare, seeds,
    situations::{assert_rejected, put, quiet, replicate_once, set},
    world::World,
};
use crate::engine::{
    Options,
    contract::{Access, Operation},
    position::is_own_key,
};

/// Returns a world with a stored position, before or after the cutover.
fn replicated(is_switched: bool) -> World {
    let mut world = quiet(false);
    if is_switched {
        assert_eq!(world.run(world.switch()), "");
    }
    world.put(world.active, &["e".to_owned()], 0);
    replicate_once(&mut world);
    world.run_for(4000);
    world
}

#[test]
fn range_deletion_is_not_copied_back() {
    for (is_switched, is_leased, is_compacted) in
        [(false, false, false), (true, false, false), (false, true, false), (false, false, true)]
    {
        let mut world = replicated(is_switched);
        let (active, lease) = (world.active, if is_leased { world.grant(0) } else { 0 });
        world.put(active, &["app/1", "app/2"].map(str::to_owned), lease);
        let process = world.start(world.replicate());
        world.run_for(3000);
        world
            .model(1 - active)
            .apply(&["app/1", "app/2"].map(|key| Operation::set(key.into(), None)));
        world.model(1 - active).compact(if is_compacted { i64::MAX } else { 0 });
        assert!(world.finish(&process).contains("a client has changed"));
        world.check_keys(active);
        assert_eq!(world.run(Options { may_overwrite: true, ..world.switch() }), "");
    }
}

#[test]
fn replication_stops_at_a_write_to_the_inactive_cluster() {
    for is_switched in [false, true] {
        for write in [set("a", "trial", 0), set("x", "", 0), Operation::set("a".into(), None)] {
            let mut world = replicated(is_switched);
            let (active, revision) = (world.active, world.model(world.active).revision());
            let process = world.start(world.replicate());
            world.run_for(2000);
            world.model(1 - active).apply(&[write]);
            assert!(world.finish(&process).contains("a client has changed"));
            let switch = world.switch();
            assert!(world.run(switch).contains("a client has changed"));
            assert_eq!(world.run(Options { may_overwrite: true, ..switch }), "");
            assert_eq!(world.model(active).revision(), revision);
        }
    }
}

#[test]
fn migration_restarts_and_switches_under_load_without_writing_to_the_source() {
    for seed in seeds(7).chain([19]) {
        let mut world = prepare(seed);
        let forward = world.replicate();
        for source in 0..2 {
            let own_keys = |world: &World| {
                let mut keys = world.model(source).keys().clone();
                keys.retain(|key, _| is_own_key(key));
                keys
            };
            let (before, options) = (own_keys(&world), world.replicate());
            let first = world.start(options);
            world.run_for(3000);
            first.fault.set(Some(Fault::Crash));
            world.run_for(seed % 2 * 5000); // the leases expire at the target
            let second = world.start(options);
            world.run_for(8000);
            assert!(world.run(options).contains("stop that process first"));
            assert_eq!(world.run(world.switch()), "");
            assert_eq!(own_keys(&world), before);
            assert_eq!(world.finish(&second), "");
        }
        assert!(world.run(forward).contains("a rollback has blocked"));
        world.model(1).set_alarm(Access::Switched, false);
        assert_eq!(world.run(world.switch()), "");
    }
}

#[test]
fn lock_of_a_client_that_has_returned_to_the_old_cluster_is_kept() {
    for (is_restarted, has_returned) in [(true, true), (false, true), (true, false), (false, false)]
    {
        let mut world = replicated(true);
        world.model(1).grant(7, 12, world.network.now.get()).unwrap();
        world.model(1).apply(&[set("lock/7", "", 7)]);
        let mut process = world.start(world.replicate());
        world.run_for(2000);
        process.is_paused.set(true);
        for second in 0..35 {
            if second == 15 && is_restarted {
                process.fault.set(Some(Fault::Crash));
                process = world.start(world.replicate());
            }
            process.is_paused.set(second < 15);
            if second % 7 == 0 && (has_returned || second < 15) {
                world.model(0).renew(7, world.network.now.get());
            }
            world.run_for(1000);
        }
        assert_eq!(world.model(0).content(b"lock/7").is_some(), has_returned);
        let exit = world.exits.get(&process.number).map(|it| it.1.contains("a client renews it"));
        assert_eq!(exit, has_returned.then_some(true));
    }
}

#[test]
fn reverse_that_runs_again_keeps_the_keys_of_returned_clients_at_any_ttl() {
    for (ttl, has_returned) in [(2, true), (2, false), (600, true), (600, false)] {
        let mut world = replicated(true);
        world.model(1).grant(7, ttl, world.network.now.get()).unwrap();
        world.model(1).apply(&[set("leased", "", 7)]);
        let mut process = world.start(world.replicate());
        for second in 0..40 {
            match second {
                2 => process.fault.set(Some(Fault::Crash)),
                20 => {
                    world.model(1).revoke(7);
                    process = world.start(world.replicate());
                }
                _ => {}
            }
            let side = usize::from(second < 2 || !has_returned);
            world.model(side).renew(7, world.network.now.get());
            world.run_for(1000);
        }
        assert_eq!(world.model(0).content(b"leased").is_some(), has_returned);
        if has_returned {
            assert!(world.finish(&process).contains("a client renews it"));
        }
        if has_returned && ttl > 2 {
            assert!(world.run(world.replicate()).contains("a client renews it"), "once more");
        }
    }
}

#[test]
fn end_of_a_watched_lease_is_copied_back_without_delay() {
    let mut world = replicated(true);
    world.start(world.replicate());
    world.model(1).grant(7, 60, world.network.now.get()).unwrap();
    world.model(1).apply(&[set("lock/7", "", 7)]);
    world.run_for(40_000);
    world.model(1).revoke(7);
    world.run_for(2000);
    assert_eq!(world.model(0).content(b"lock/7"), None);
}

#[test]
fn lock_with_a_long_or_late_lease_needs_a_running_process() {
    for ttl in [20, 900] {
        let mut world = quiet(false);
        world.network.has_stand_in.set(false);
        world.model(0).grant(0xab, ttl, Duration::ZERO).unwrap();
        world.model(0).apply(&[set("lock/ab", "", 0xab)]);
        let process = world.start(world.switch());
        world.run_for(17_000);
        world.model(0).renew(0xab, world.network.now.get());
        assert!(world.finish(&process).contains("nothing would keep them alive"));
    }
}

#[test]
fn one_lost_change_reveals_a_restored_source() {
    for (write, is_compacted) in
        [(set("x", "", 0), false), (set("x", "", 7), false), (set("a", "lost", 0), true)]
    {
        let mut world = replicated(false);
        world.model(0).grant(7, 900, Duration::ZERO).unwrap();
        let older = world.model(0).clone();
        world.model(0).apply(&[write]);
        replicate_once(&mut world);
        *world.model(0) = older;
        (0..9).for_each(|_| put(&mut world, 0, "later"));
        world.model(0).compact(if is_compacted { i64::MAX } else { 0 });
        assert_rejected(&mut world, "has lost changes");
    }
}

#[test]
fn running_process_notices_that_its_source_was_replaced() {
    for (is_switched, is_compacted) in [(false, false), (true, false), (false, true)] {
        let mut world = replicated(is_switched);
        let (active, process) = (world.active, world.start(world.replicate()));
        world.run_for(2000);
        world.network.partitioned_until.set(world.network.now.get() + Duration::from_secs(3));
        *world.model(active) = Model::new(is_switched);
        (0..30).for_each(|number| put(&mut world, active, &format!("other{number}")));
        world.model(active).compact(if is_compacted { i64::MAX } else { 0 });
        assert!(world.finish(&process).contains("has lost changes"));
        assert!(world.model(1 - active).content(b"a").is_some());
    }
}
