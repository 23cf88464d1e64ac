//! Situations that random faults do not produce, on the same model and with the same invariants.

use std::time::Duration;

use super::{
    converge,
    model::{QUOTA, VALUE_BYTES_MAX},
    network::Fault,
    prepare, seeds,
    world::World,
};
use crate::engine::{
    Options,
    comparison::{Clusters, Comparison},
    contract::{Access, FOLLOWER_LEASE, Operation},
    position::{POSITION_KEY, Position, mark},
};

pub fn put(world: &mut World, side: usize, key: &str) {
    world.put(side, &[key.to_owned()], 0);
}

pub fn set(key: &'static str, value: &'static str, lease: i64) -> Operation {
    Operation::set(key.into(), Some((value.into(), lease)))
}

/// Runs a test for each seed, in a world whose new cluster has been brought up to date once.
fn with_replica(test: impl Fn(&mut World)) {
    for seed in seeds(6).take(200) {
        let mut world = prepare(seed);
        let process = world.start(world.replicate());
        world.run_for(2000);
        world.has_clients = false;
        world.run_for(1500);
        process.fault.set(Some(Fault::Signal));
        world.finish(&process);
        skip_wait_for_stopped_process(&world);
        world.may_renumber = true;
        test(&mut world);
    }
}

/// Returns a world without clients or leases, in which the old cluster has a few keys.
pub fn quiet(is_restored: bool) -> World {
    let mut world = World::new(0);
    for key in ["a", "b", "c", "d"] {
        put(&mut world, 0, key);
    }
    if is_restored {
        world.restore_snapshot();
    }
    world
}

/// Replicates for two seconds, and returns the messages of that process.
pub fn replicate_once(world: &mut World) -> String {
    let process = world.start(world.replicate());
    world.run_for(2000);
    process.fault.set(Some(Fault::Signal));
    assert_eq!(world.finish(&process), "interrupted");
    skip_wait_for_stopped_process(world);
    process.notes.borrow().join("\n")
}

/// Ends the lease for which the next replicating process would wait.
fn skip_wait_for_stopped_process(world: &World) {
    world.model(1 - world.active).revoke(FOLLOWER_LEASE);
}

/// Returns the position that is stored in the new cluster.
pub fn position(world: &World) -> Position {
    Position::parse(&world.model(1).content(&POSITION_KEY).unwrap().0)
}

/// Starts a cutover, and returns its result after `interfere` has run while writes are blocked.
pub fn switch_with(world: &mut World, interfere: impl FnOnce(&mut World)) -> String {
    let (process, source) = (world.start(world.switch()), world.active);
    world.run_until(60_000, |world| world.model(source).access == Access::Switching);
    interfere(world);
    world.finish(&process)
}

#[track_caller]
fn assert_fails(world: &mut World, options: Options, expected: &str) {
    let message = world.run(options);
    assert!(message.contains(expected), "{message:?}");
}

/// Checks that a cutover fails without ever blocking writes.
#[track_caller]
pub fn assert_rejected(world: &mut World, expected: &str) {
    assert_fails(world, world.switch(), expected);
    assert!(!world.network.log.borrow().iter().any(|event| event.contains("Switching")));
}

/// Compares the clusters as `--verify` does.
pub fn verify(world: &mut World) -> Comparison {
    world.call(async |process| {
        let [old, new] = process.connect();
        let clusters = Clusters::of_latest_run(&old, &new).await.unwrap();
        let revisions = clusters.current_revisions(process).await.unwrap();
        let mut comparison =
            clusters.compare_keys(revisions, true, async |_| Ok(false)).await.unwrap();
        clusters.compare_leases(process, &mut comparison).await.unwrap();
        clusters.compare_room(&mut comparison).await.unwrap();
        comparison
    })
}

#[test]
fn verification_finds_every_kind_of_difference() {
    type Damage = fn(&mut World);
    let cases: [(Damage, &str); 8] = [
        (|world| put(world, 0, "x"), "x: only in the old cluster"),
        (|world| put(world, 1, "x"), "x: only in the new cluster"),
        (|world| put(world, 1, "a"), "a: different value"),
        (|world| world.model(1).apply(&[set("a", "1", 5)]), "a: different lease"),
        (|world| _ = world.grant(0), "missing or shorter"),
        (
            |world| {
                _ = world.model(0).grant(7, 900, Duration::ZERO);
                _ = world.model(1).grant(7, 800, Duration::ZERO);
            },
            "missing or shorter",
        ),
        (|world| world.model(1).size = QUOTA - 1, "raise --quota-backend-bytes"),
        (|world| world.model(1).access = Access::Full, "has an active alarm"),
    ];
    for (damage, expected) in cases {
        let mut world = quiet(false);
        let process = world.start(world.replicate());
        world.run_for(2000);
        process.fault.set(Some(Fault::Signal));
        assert_eq!(verify(&mut world).details(), [""; 0]);
        damage(&mut world);
        let details = verify(&mut world).details();
        assert!(details.len() == 1 && details[0].contains(expected), "{details:?}");
    }
}

#[test]
fn verification_under_load_finds_no_difference() {
    with_replica(|world| {
        for _ in 0..2 {
            world.has_clients = true;
            world.start(world.replicate());
            // At first, `--reverse` lags while it waits for ended leases to expire at the target.
            world.run_for(9000);
            for _ in 0..5 {
                assert_eq!(verify(world).details(), [""; 0]);
            }
            assert_eq!(world.run(world.switch()), "");
        }
    });
}

#[test]
fn cutover_fails_before_blocking_if_clients_would_lose_something() {
    for (size, access, accounts, expected) in [
        (QUOTA, Access::Accepted, 0, "raise --quota-backend-bytes"),
        (0, Access::Full, 0, "has an active alarm"),
        (0, Access::Accepted, u32::MAX, "the v2 store"),
    ] {
        let mut world = quiet(true);
        world.model(1).size = size;
        world.model(1).access = access;
        world.model(0).accounts = accounts;
        assert_rejected(&mut world, expected);
    }
    let mut world = quiet(true);
    world.model(1).access = Access::Corrupt;
    put(&mut world, 0, "e");
    assert_rejected(&mut world, "CORRUPT alarm");
}

#[test]
fn cutover_is_canceled_if_something_changes_while_writes_are_blocked() {
    type Change = fn(&mut World);
    let cases: [(Change, &str); 4] = [
        (|world| world.model(1).size = QUOTA, "raise --quota-backend-bytes"),
        (|world| world.model(1).access = Access::Switching, "new rejects writes"),
        (|world| world.model(0).access = Access::Accepted, "unblocked by someone else"),
        (
            |world| {
                world
                    .network
                    .partitioned_until
                    .set(world.network.now.get() + Duration::from_secs(9));
            },
            "did not complete within",
        ),
    ];
    for (change, expected) in cases {
        let mut world = quiet(true);
        let message = switch_with(&mut world, change);
        assert!(message.contains(expected), "{message:?}");
        assert!(world.model(0).accepts_writes());
    }
}

#[test]
fn cutover_from_a_cluster_that_cannot_be_blocked_loses_no_write() {
    for delay in 0..30 {
        let mut world = quiet(true);
        world.model(0).is_blockable = false;
        let message = switch_with(&mut world, |world| {
            world.run_for(delay * 5);
            // Nothing can protect a write after the last check.
            if !world.network.log.borrow().iter().any(|it| it.contains("at old: [(b\"callboard")) {
                put(world, 0, "late");
            }
        });
        assert_eq!(message, "");
    }
}

#[test]
fn differences_are_repaired_before_the_cutover() {
    with_replica(|world| {
        world.model(1).apply(&[set("first", "wrong", 0), set("extra", "wrong", 0), mark(0)]);
        world.ledger.insert("extra".into(), None);
        world.has_clients = true;
        assert_eq!(world.run(world.switch()), "");
    });
}

#[test]
fn unrelated_keys_are_only_overwritten_on_request() {
    // In the second case, the old cluster is empty, and so is the new one at the same revision.
    for mut world in [quiet(false), World::new(0)] {
        put(&mut world, 1, "other");
        _ = world.model(1).grant(7, 900, Duration::ZERO);
        world.grant(0);
        assert_rejected(&mut world, "contains keys that differ");
        assert_eq!(world.model(1).revision(), 2);
        assert_eq!(world.model(1).leases.len(), 1);
        world.ledger.insert("other".into(), None);
        assert_eq!(world.run(Options { may_overwrite: true, ..world.switch() }), "");
    }
}

#[test]
fn snapshot_that_cannot_be_compared_needs_overwrite() {
    let mut world = quiet(true);
    (0..20).for_each(|_| put(&mut world, 0, "e"));
    world.model(0).compact(20);
    world.may_renumber = true;
    assert_rejected(&mut world, "no record shows that they are copies");
    assert_eq!(world.run(Options { may_overwrite: true, ..world.switch() }), "");
}

#[test]
fn position_is_ignored_after_a_restore_of_its_source() {
    let mut world = quiet(true);
    let older = world.model(0).clone();
    put(&mut world, 0, "e");
    let process = world.start(world.replicate());
    world.run_for(2000);
    // The clusters then merely look like a snapshot and a client's write.
    *world.model(0) = older;
    world.run_for(2000);
    put(&mut world, 0, "f");
    world.run_for(2000);
    assert!(world.exits.contains_key(&process.number) || world.model(1).content(b"f").is_some());
}

#[test]
fn incomplete_copy_is_never_copied_back() {
    let mut world = quiet(false);
    let position =
        Position { from: "old".to_owned(), expected_at: 2, run: 1, ..Position::default() };
    world.model(1).apply(&[position.store()]);
    let reverse = Options { is_reverse: true, ..world.switch() };
    assert_fails(&mut world, reverse, "wrong direction");
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn cutover_that_version_0_2_left_incomplete_is_completed() {
    for is_restored in [false, true] {
        let mut world = quiet(is_restored);
        put(&mut world, 0, "e");
        world.model(0).access = Access::Switched;
        assert_rejected(&mut world, "alarm disarm");
        world.model(0).access = Access::Accepted;
        assert_eq!(world.run(world.switch()), "");
    }
}

#[test]
fn cutover_to_another_cluster_is_not_confirmed_for_a_stale_copy() {
    let mut world = quiet(true);
    put(&mut world, 0, "e");
    replicate_once(&mut world);
    for key in ["f", "g", "h"] {
        put(&mut world, 0, key);
    }
    world.model(0).compact(i64::MAX);
    world.model(0).access = Access::Switched;
    assert_rejected(&mut world, "no record of the cutover");
}

#[test]
fn revision_of_etcd_is_padded_unless_the_gap_is_too_large() {
    for (revision, expected) in [(600, ""), (2_000_000, "etcd cannot skip revisions")] {
        let mut world = quiet(false);
        world.model(1).is_callboard = false;
        world.model(0).raise_revision(revision);
        put(&mut world, 0, "e");
        if expected.is_empty() {
            let check =
                |world: &mut World| assert!(world.model(1).revision() > 300, "pads too late");
            assert_eq!(switch_with(&mut world, check), "");
        } else {
            assert_rejected(&mut world, expected);
        }
    }
}

#[test]
fn changes_beyond_the_limits_of_the_target_fail_with_a_remedy() {
    let large = Operation::set("x".into(), Some((vec![0; VALUE_BYTES_MAX + 1].into(), 0)));
    let many = ["1", "2", "3", "4", "5", "6", "7"].map(|key| set(key, "", 0));
    for (operations, expected) in
        [(&[large][..], "--max-request-bytes"), (&many, "--max-txn-ops=8")]
    {
        let mut world = quiet(true);
        world.model(0).apply(operations);
        assert_rejected(&mut world, expected);
    }
}

#[test]
fn revision_that_changes_a_key_twice_or_skips_keys_is_replicated_in_step() {
    let mut world = quiet(false);
    let keys = ["k1", "k2", "k3", "k4", "k5", "k6", "k7", "k8"];
    world.model(0).apply(&keys.map(|key| set(key, "", 0)));
    put(&mut world, 0, "k4-kept");
    world.restore_snapshot();
    world.model(0).apply(&[set("x", "1", 0), Operation::set("x".into(), None), set("x", "2", 0)]);
    world.delete(0, "x");
    world.model(0).apply(&keys.map(|key| Operation::set(key.into(), None)));
    assert_eq!(world.run(world.switch()), "");
}

#[test]
fn keys_of_a_lease_that_is_revoked_at_the_target_are_restored() {
    with_replica(|world| {
        let id = world.grant(2);
        world.start(world.replicate());
        world.run_for(2500);
        world.model(1).revoke(id);
        world.run_for(3000);
        (0..2).for_each(|side| world.check_keys(side));
    });
}

#[test]
fn client_write_is_reported_although_replication_has_overwritten_it() {
    for delay in (0..1500).step_by(50) {
        let mut world = quiet(true);
        put(&mut world, 0, "e");
        let process = world.start(world.replicate());
        world.run_for(1500 + delay);
        put(&mut world, 1, "shared/key");
        put(&mut world, 0, "shared/key");
        assert!(world.finish(&process).contains("a client has changed shared/key"));
        world.check_keys(0);
    }
}

#[test]
fn earlier_run_yields_to_a_later_one() {
    with_replica(|world| {
        world.has_clients = true;
        let first = world.start(world.replicate());
        world.run_for(2000);
        let mut position = position(world);
        position.run += 10;
        position.from = "new".to_owned();
        world.model(0).apply(&[position.store()]);
        assert_eq!(world.finish(&first), "");
    });
    with_replica(|world| {
        world.has_clients = true;
        // The earlier run must not clear the block that the later one relies on.
        let message = switch_with(world, |world| {
            let mut position = position(world);
            position.run += 10;
            world.model(1).apply(&[position.store()]);
        });
        assert!(message.contains("taken over") && world.model(0).access == Access::Switching);
    });
}

#[test]
fn replication_cancels_an_interrupted_cutover() {
    with_replica(|world| {
        world.model(0).access = Access::Switching;
        world.run_for(5000); // the leases expire at the target
        converge(world);
        assert!(world.model(0).accepts_writes());
    });
}

#[test]
fn target_in_use_is_not_mistaken_for_an_older_copy() {
    let mut world = quiet(false);
    world.model(0).is_callboard = true;
    world.grant(1);
    world.restore_snapshot();
    assert_eq!(world.run(world.switch()), "");
    put(&mut world, 1, "after");
    world.run_for(5000); // the lease expires at the old cluster
    world.run(Options { is_reverse: false, ..world.switch() });
    world.check_keys(1);
}

#[test]
fn same_write_in_both_clusters_is_no_conflict() {
    with_replica(|world| {
        (0..2).for_each(|side| world.model(side).apply(&[set("x", "same", 0)]));
        let process = world.start(world.replicate());
        world.run_for(2000);
        assert!(!world.exits.contains_key(&process.number));
    });
}

#[test]
fn position_from_a_third_cluster_is_ignored() {
    let mut world = quiet(false);
    let from = "third".to_owned();
    let position = Position {
        from,
        revision: 1,
        expected_at: 6,
        run: 1,
        is_renumbered: true,
        ..Position::default()
    };
    world.model(0).apply(&[position.store()]);
    converge(&mut world);
}

#[test]
fn interrupted_rollback_prevents_replication() {
    let mut world = quiet(true);
    world.model(1).access = Access::Switching;
    let options = world.replicate();
    assert_fails(&mut world, options, "was interrupted");
}

#[test]
fn completed_cutover_is_not_canceled() {
    for is_disarmed in [false, true] {
        let mut world = quiet(true);
        put(&mut world, 0, "e");
        world.model(0).apply(&["1", "2", "3", "4", "5", "6"].map(|key| set(key, "", 0)));
        let options = world.replicate();
        assert_eq!(world.run(world.switch()), "");
        world.model(0).set_alarm(Access::Switched, !is_disarmed);
        assert_fails(&mut world, options, "clients have switched");
        assert_eq!(world.model(0).accepts_writes(), is_disarmed);
    }
}

#[test]
fn target_is_compacted_only_once_it_has_caught_up() {
    let mut world = quiet(false);
    let backlog =
        |world: &mut World| (0..100).for_each(|_| world.model(0).apply(&[set("x", "", 0)]));
    assert_eq!(switch_with(&mut world, backlog), "");
    assert_eq!(world.network.log.borrow().iter().filter(|it| it.contains(": compact ")).count(), 1);
}

#[test]
fn repeated_cutover_checks_the_target_again() {
    let mut world = quiet(true);
    let options = world.switch();
    assert_eq!(world.run(options), "");
    world.model(1).size = QUOTA;
    assert_fails(&mut world, options, "raise --quota-backend-bytes");
}

#[test]
fn revisions_that_match_by_chance_after_a_copy_are_aligned() {
    for changes in 1..5 {
        let mut world = quiet(true);
        put(&mut world, 0, "e");
        let process = world.start(world.replicate());
        world.run_for(1000);
        process.fault.set(Some(Fault::Crash));
        (0..changes).for_each(|_| put(&mut world, 0, "f"));
        world.model(0).compact(i64::MAX);
        world.may_renumber = true;
        assert_eq!(world.run(world.switch()), "");
    }
}
