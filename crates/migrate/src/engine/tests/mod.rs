//! Drives the engine against two model clusters, with clients, faults and an operator who switches
//! back and forth. `world.rs` has the invariants.
//!
//! `CALLBOARD_SEEDS` sets the number of seeds, and `CALLBOARD_SEED` the first.

mod active_cluster;
mod efficiency;
mod leases;
mod model;
mod network;
mod races;
mod reports;
mod situations;
mod supervised;
mod uncopied;
mod world;

use std::{ops::Range, time::Duration};

use self::{
    network::{FAULTS, Fault},
    world::World,
};
use super::{Options, contract::Access, position::POSITION_KEY};

/// The reasons for which a run may fail in these scenarios.
const EXPECTED_FAILURES: [&str; 7] = [
    "crashed",
    "interrupted",
    "; exiting",
    "did not complete within",
    "clients have switched",
    "unblocked by someone else",
    "was blocked by a cutover in the other direction",
];

fn seeds(count: u64) -> Range<u64> {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse().expect("a number"));
    let first = variable("CALLBOARD_SEED").unwrap_or(0);
    first..first + variable("CALLBOARD_SEEDS").unwrap_or(count)
}

#[test]
fn random_faults_break_no_invariant() {
    // With the last seed, a copy must delete a key whose lease exists only at the target.
    for seed in seeds(150).chain([173]) {
        let mut world = prepare(seed);
        let rarity = [0, 15, 40, 100][world.network.below(4) as usize];
        for round in 0..3 {
            change_clusters(&mut world, rarity, round == 0 && seed % 2 == 0);
        }
        converge(&mut world);
        check_no_false_alarm(&world);
    }
}

#[test]
fn a_fault_at_any_write_breaks_no_invariant() {
    for seed in seeds(2).take(20) {
        for fault in FAULTS {
            for number in 1.. {
                let mut world = prepare(seed);
                world.network.planned_fault.set(Some((number, fault)));
                world.network.record(format!("{fault:?} at write {number}"));
                for _ in 0..2 {
                    switch_over(&mut world);
                }
                converge(&mut world);
                check_no_false_alarm(&world);
                if world.network.writes.get() < number {
                    break;
                }
            }
        }
    }
}

/// Creates an old cluster with clients, and a new one that is empty or restored from a snapshot.
fn prepare(seed: u64) -> World {
    let mut world = World::new(seed);
    let network = world.network.clone();
    network.record(format!("seed {seed}"));
    world.model(0).is_callboard = network.one_in(3);
    world.model(0).has_nesting = seed % 2 == 1;
    world.model(1).has_nesting = seed % 4 >= 2;
    world.has_clients = true;
    world.put(0, &["first".to_owned()], 0);
    world.grant(2);
    world.run_for(3000);
    if !network.one_in(3) {
        world.restore_snapshot();
    }
    world.put(0, &["second".to_owned()], 0);
    world
}

/// Replicates for a while, switches over, and leaves the former cluster alone for a while.
fn change_clusters(world: &mut World, fault_rarity: u64, has_v2_store: bool) {
    let network = world.network.clone();
    network.fault_rarity.set(fault_rarity);
    world.compaction_rarity = if network.one_in(4) { 30 } else { 0 };
    for _ in 0..network.below(3) {
        let process = world.start_replication();
        world.run_until(5000, |world| world.model(1).content(&POSITION_KEY).is_some());
        world.has_v2_copies = has_v2_store;
        world.run_for(network.below(4000));
        match network.below(8) {
            0 | 1 => process.fault.set(Some(Fault::Crash)),
            2 if fault_rarity > 0 => {
                network.partitioned_until.set(network.now.get() + Duration::from_secs(25));
            }
            _ => continue,
        }
        world.run_for(network.below(5000));
    }
    switch_over(world);
    let former = 1 - world.active;
    world.run_for([0, 0, 500, 5000][network.below(4) as usize]);
    if network.one_in(4) {
        // The operator, or a supervisor, repeats a command.
        network.fault_rarity.set(0);
        world.may_renumber = true;
        world.put(world.active, &["after".to_owned()], 0);
        let options = if network.one_in(2) { world.switch() } else { world.replicate() };
        let message = world.run(Options { is_reverse: former == 1, ..options });
        let is_switch = options.switch_timeout.is_some();
        // A lease that a client has just revoked is still alive in the former cluster.
        let is_excused = message.contains("compacted") || message.contains("leases have expired");
        assert!(message.is_empty() == is_switch || is_excused, "{message}");
    }
    assert!(!world.model(former).accepts_writes(), "both clusters accept writes");
    world.check_keys(world.active);
}

/// Runs `--switch` until it succeeds.
fn switch_over(world: &mut World) {
    let (network, source) = (world.network.clone(), world.active);
    let mut may_overwrite = false;
    for attempt in 0.. {
        assert!(attempt < 12, "the cutover never succeeds");
        if attempt == 5 {
            network.fault_rarity.set(0);
            world.compaction_rarity = 0;
        }
        let message = world.run(Options { may_overwrite, ..world.switch() });
        if message.is_empty() {
            return;
        }
        if message.contains("--overwrite") {
            may_overwrite = true;
            accept_overwrite(world, &message);
            continue;
        }
        assert!(EXPECTED_FAILURES.iter().any(|text| message.contains(text)), "{message}");
        world.run_for([0, 500, 5000][network.below(3) as usize]);
        let is_complete = world.model(source).is_marked;
        if world.model(source).access == Access::Switching && !is_complete && network.one_in(4) {
            let options = Options { is_reverse: source == 0, ..world.switch() };
            assert_ne!(world.run(options), "", "clients depend on the leases of the source");
        }
        if network.one_in(3) {
            world.start_replication();
            world.run_for(2000);
        }
    }
}

/// Checks that `--overwrite` is needed for a reason.
fn accept_overwrite(world: &mut World, message: &str) {
    assert!(!message.contains("has lost changes"), "{message}");
    let log = world.network.log.borrow().join("\n");
    let is_snapshot_spoiled = message.contains("keys that differ") && log.contains("leases expire");
    assert!(
        log.contains("compaction at") || log.contains(": compact ") || is_snapshot_spoiled,
        "{message}"
    );
    world.may_renumber = true;
}

/// Checks that no process has taken a copy for a client's write, unless the evidence was compacted.
fn check_no_false_alarm(world: &World) {
    for (_, message) in world.exits.values() {
        assert!(world.has_compacted || !message.contains("a client has changed"), "{message}");
    }
}

/// Checks that replication alone makes the clusters the same once clients pause.
fn converge(world: &mut World) {
    world.network.fault_rarity.set(0);
    world.network.planned_fault.set(None);
    (world.has_clients, world.compaction_rarity) = (false, 0);
    world.start_replication();
    let contents = |world: &World, side| {
        let model = world.model(side);
        model.entries().map(|it| (it.key.clone(), it.value.clone(), it.lease)).collect::<Vec<_>>()
    };
    world.run_for(1000);
    world.run_until(30_000, |world| contents(world, 0) == contents(world, 1));
    assert_eq!(contents(world, 0), contents(world, 1));
    world.check_keys(world.active);
}
