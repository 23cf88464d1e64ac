//! Lock clients that move at their own pace, a supervisor that restarts the replicating process at
//! any time, and an operator who skips and repeats steps. Each rule of a migration is an invariant.

use std::{collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;

use super::{
    network::{Fault, ProcessState},
    seeds,
    situations::{put, quiet, verify},
    world::World,
};
use crate::engine::{
    Options,
    contract::{Access, Operation},
};

const LOCK_TTL: i64 = 12;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(4);
const STEP_MILLIS: u64 = 100;

/// A client of etcd's lock recipe: it holds the lock once its key is the oldest.
struct Locker {
    lease: i64,
    /// The cluster that it uses.
    side: usize,
    renewal_due: Duration,
    is_holder: bool,
}

impl Locker {
    fn key(&self) -> Bytes {
        format!("lock/{}", self.lease).into()
    }
}

struct Site {
    world: World,
    lockers: Vec<Locker>,
    /// The supervised process. It is restarted after a failure, and sometimes after status 0.
    service: Option<Rc<ProcessState>>,
    /// Whether the last command that can change the phase has completed a cutover.
    is_switched: bool,
    /// Descending, so that the keys are not created in key order.
    next_lease: i64,
}

impl Site {
    fn new(seed: u64) -> Site {
        let world = World::new(seed);
        world.network.record(format!("seed {seed}"));
        world.network.has_stand_in.set(false);
        world.model(0).is_callboard = world.network.one_in(3);
        let mut site = Site {
            world,
            lockers: Vec::new(),
            service: None,
            is_switched: false,
            next_lease: 9999,
        };
        for key in ["queue/c", "queue/a", "queue/b"] {
            put(&mut site.world, 0, key);
            site.add_locker();
        }
        if site.world.network.one_in(2) {
            site.world.restore_snapshot();
        }
        site.world.may_renumber = true;
        site
    }

    fn add_locker(&mut self) {
        let (side, now) = (self.world.active, self.world.network.now.get());
        self.next_lease -= 1;
        let locker = Locker { lease: self.next_lease, side, renewal_due: now, is_holder: false };
        let mut model = self.world.model(side);
        if model.grant(locker.lease, LOCK_TTL, now).is_ok() {
            model.apply(&[Operation::set(locker.key(), Some((Bytes::new(), locker.lease)))]);
            self.lockers.push(locker);
        }
    }

    /// Replaces the supervised process with one that replicates from the active cluster.
    fn supervise(&mut self) {
        self.stop_service();
        // Nothing protects a client that waits for a lock in an inactive cluster that is not blocked.
        let waiters = self.lockers.iter_mut().filter(|locker| !locker.is_holder);
        waiters.for_each(|locker| locker.side = self.world.active);
        self.is_switched = false;
        self.service = Some(self.world.start_replication());
    }

    fn stop_service(&mut self) {
        if let Some(service) = self.service.take() {
            service.fault.set(Some(Fault::Signal));
        }
    }

    fn run_for(&mut self, millis: u64) {
        for _ in 0..millis / STEP_MILLIS {
            self.step_supervisor();
            self.step_lockers();
            self.world.run_for(STEP_MILLIS);
            self.check();
        }
    }

    /// Runs a command. Returns whether it has succeeded, or `None` if it had to be stopped.
    fn run(&mut self, options: Options) -> Option<bool> {
        let process = self.world.start(options);
        let limit = if options.switch_timeout.is_some() { 600 } else { 30 };
        for _ in 0..limit {
            self.run_for(STEP_MILLIS);
            if let Some((_, message)) = self.world.exits.get(&process.number) {
                return Some(message.is_empty());
            }
        }
        process.fault.set(Some(Fault::Crash));
        None
    }

    fn step_supervisor(&mut self) {
        let Some(service) = self.service.clone() else { return };
        let (network, now) = (Rc::clone(&self.world.network), self.world.network.now.get());
        if let Some((_, message)) = self.world.exits.get(&service.number) {
            let is_restarted = !message.is_empty() || network.one_in(2);
            self.service = is_restarted.then(|| self.world.start(service.options));
        } else if now > service.started_at + RENEWAL_INTERVAL * 2 && network.one_in(60) {
            // A process that keeps crashing cannot watch the renewals of clients.
            service.fault.set(Some(Fault::Crash));
        }
    }

    fn step_lockers(&mut self) {
        let (network, active) = (Rc::clone(&self.world.network), self.world.active);
        let now = network.now.get();
        for locker in &mut self.lockers {
            // Moving all clients takes several TTLs.
            locker.side = if network.one_in(200) { active } else { locker.side };
            let mut model = network.clusters[locker.side].borrow_mut();
            if locker.renewal_due <= now {
                assert!(model.renew(locker.lease, now) > 0, "{} has expired", locker.lease);
                locker.renewal_due = now + RENEWAL_INTERVAL;
            }
            let Some(own) = model.keys().get(&locker.key()) else { continue };
            let mut rivals = model.entries().filter(|entry| entry.key.starts_with(b"lock/"));
            locker.is_holder |= rivals.all(|rival| rival.create_revision >= own.create_revision);
        }
        if self.lockers.len() < 4 && network.one_in(50) {
            self.add_locker();
        } else if !self.lockers.is_empty() && network.one_in(300) {
            // The client crashes, so its lease has to expire.
            self.lockers.remove(network.below(self.lockers.len() as u64) as usize);
        }
    }

    fn check(&self) {
        let holders = self.lockers.iter().filter(|locker| locker.is_holder);
        assert!(holders.count() <= 1, "the lock has two holders");
        let active = self.world.model(self.world.active);
        for locker in &self.lockers {
            assert!(active.content(&locker.key()).is_some(), "{} has ended", locker.lease);
        }
        let is_open = self.world.model(1 - self.world.active).accepts_writes();
        assert!(!(self.is_switched && is_open), "a completed cutover was undone");
    }

    /// Repeats `--switch` until it succeeds. Some attempts are killed.
    fn switch(&mut self) {
        let (network, options) = (Rc::clone(&self.world.network), self.world.switch());
        for attempt in 0.. {
            assert!(attempt < 10, "the cutover never succeeds");
            if attempt < 2 && network.one_in(2) {
                let process = self.world.start(options);
                self.run_for(network.below(2000));
                process.fault.set(Some([Fault::Crash, Fault::Signal][network.below(2) as usize]));
                self.run_for(network.below(8000));
            }
            if self.run(options) == Some(true) {
                break;
            }
        }
        self.is_switched = true;
        let order = |side| {
            let model = self.world.model(side);
            let queue = model.entries().filter(|entry| entry.key.starts_with(b"queue/"));
            let queue: BTreeSet<_> = queue.map(|it| (it.create_revision, it.key.clone())).collect();
            queue.into_iter().map(|(_, key)| key).collect::<Vec<_>>()
        };
        assert_eq!(order(0), order(1), "the queue has another order");
    }

    /// Runs a command that copies from the inactive cluster.
    fn run_in_wrong_direction(&mut self) {
        let is_switch = !self.is_switched && self.world.network.one_in(2);
        let options = if is_switch { self.world.switch() } else { self.world.replicate() };
        let options = Options { is_reverse: !options.is_reverse, ..options };
        let result = self.run(options);
        // After a cutover, the process stays to keep leases alive.
        let is_refused = result == Some(false) || (result.is_none() && self.is_switched);
        assert!(is_refused, "a command ran in the wrong direction");
    }
}

#[test]
fn supervisors_and_operators_break_no_rule() {
    // With the last seed, a client is late to return after the operator has lifted the block.
    for seed in seeds(40).chain([77]) {
        let mut site = Site::new(seed);
        let network = Rc::clone(&site.world.network);
        for round in 0..3 {
            site.supervise();
            site.run_for(3000 + network.below(20_000));
            put(&mut site.world, round % 2, &format!("queue/{}", 9 - round));
            if network.one_in(3) {
                site.run_in_wrong_direction();
            }
            if round == 0 && network.one_in(2) {
                // The copies of the leases expire. A cutover must not go ahead without the service.
                site.stop_service();
                site.run_for([0, 20_000][network.below(2) as usize]);
                if network.one_in(2) && site.run(site.world.switch()) == Some(true) {
                    site.run_for(30_000);
                    break;
                }
                site.supervise();
                site.run_for(3000);
            }
            let switch = site.world.switch();
            site.switch();
            site.run_for(network.below(30_000));
            match network.below(4) {
                0 => _ = site.run(switch),
                1 => site.run_in_wrong_direction(),
                _ => {}
            }
        }
        site.supervise();
        site.lockers.clear();
        site.world.run_for(4000 * LOCK_TTL as u64);
        for side in 0..2 {
            let model = site.world.model(side);
            assert!(model.entries().all(|it| it.lease == 0), "an unused lease lives on");
        }
    }
}

#[test]
fn a_restarted_forward_process_does_not_undo_a_rollback() {
    let mut world = quiet(true);
    let forward = world.replicate();
    assert_eq!(world.run(world.switch()), "");
    assert!(world.run(forward).contains("clients have switched"));
    assert_eq!(world.run(world.switch()), "");
    for _ in 0..3 {
        assert!(world.run(forward).contains("alarm disarm"));
        assert!(!world.model(1).accepts_writes(), "a completed cutover was undone");
        world.run_for(300_000);
    }
    world.model(1).set_alarm(Access::Switched, false);
    let process = world.start(forward);
    world.run_for(5000);
    assert!(!world.exits.contains_key(&process.number));
}

#[test]
fn a_forgotten_reverse_service_never_unblocks_the_old_cluster() {
    for (has_replicated, is_rejected) in [(true, false), (false, true), (true, true)] {
        let mut world = quiet(true);
        assert_eq!(world.run(world.switch()), "");
        let flagged = world.replicate();
        let plain = Options { unblocked_cutover: None, ..flagged };
        if has_replicated {
            let process = world.start(plain);
            world.run_for(5000);
            assert!(world.model(0).accepts_writes(), "the first process needs no flag");
            process.fault.set(Some(Fault::Crash));
        }
        assert_eq!(world.run(world.switch()), "");
        if is_rejected {
            assert!(world.run(plain).contains("clients use the old cluster"));
        }
        world.run_for(1_000_000);
        assert_eq!(world.run(world.switch()), "");
        let needed = format!("--unblock {}", world.replicate().unblocked_cutover.unwrap());
        for service in [plain, flagged] {
            let message = world.run(service);
            assert!(message.contains(&needed), "{message}");
            assert!(!world.model(0).accepts_writes(), "a completed cutover was undone");
        }
        world.start(world.replicate());
        world.run_for(5000);
        assert!(world.model(0).accepts_writes());
    }
}

#[test]
fn keys_of_clients_are_never_deleted_without_an_order() {
    for seed in seeds(40) {
        let mut world = World::new(seed);
        let network = Rc::clone(&world.network);
        (0..3 + network.below(20)).for_each(|number| put(&mut world, 0, &format!("app/{number}")));
        world.restore_snapshot();
        let orders: Vec<_> =
            (0..=network.below(3)).map(|number| format!("order/{number}")).collect();
        for key in &orders {
            put(&mut world, 1, key);
        }
        (0..network.below(10)).for_each(|_| put(&mut world, 0, "leader"));
        if network.one_in(3) {
            world.model(0).compact(i64::MAX);
        }
        let process = world.start(world.replicate());
        world.run_for(5000);
        process.fault.set(Some(Fault::Signal));
        for key in orders {
            assert!(world.model(1).content(key.as_bytes()).is_some(), "{key} was deleted");
        }
    }
}

#[test]
fn a_different_order_is_found_and_repaired() {
    let mut world = quiet(true);
    let content = world.model(1).content(b"b");
    for content in [None, content] {
        let recreate = Operation::set("b".into(), content);
        world.model(1).apply(&[recreate, crate::engine::position::mark(0)]);
    }
    let details = verify(&mut world).details();
    assert_eq!(details.len(), 2, "{details:?}");
    assert_eq!(details[0], "c: created in a different order");
    world.may_renumber = true;
    assert_eq!(world.run(world.switch()), "");
    assert_eq!((verify(&mut world).different, world.model(0).access), (0, Access::Switched));
}
