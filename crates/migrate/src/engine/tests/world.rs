//! Clients that use the clusters during a migration, and the invariants that protect them.

use std::{
    collections::BTreeMap,
    pin::pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;

use super::{
    model::{Model, OPERATIONS_MAX, VALUE_BYTES_MAX},
    network::{CANCEL_TIME, Network, Process, ProcessState},
};
use crate::engine::{
    Options,
    contract::{Access, Content, Error, FOLLOWER_LEASE, Operation},
    position,
};

pub const LEASE_TTL: i64 = 3;
pub const SWITCH_TIMEOUT: Duration = Duration::from_secs(8);
const CLIENT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a process may neither be up to date nor say what it is waiting for.
const SILENCE_MAX: Duration = Duration::from_secs(12);

/// Both clusters, their clients and the `migrate` processes.
pub struct World {
    pub network: Rc<Network>,
    /// The cluster that most clients use. They move when a cutover exits with status 0.
    pub active: usize,
    pub has_clients: bool,
    /// Whether `migrate-v2` writes to the new cluster, until the first cutover.
    pub has_v2_copies: bool,
    /// One in this many client steps compacts a cluster, or none if 0.
    pub compaction_rarity: u64,
    /// Whether such a compaction has happened.
    pub has_compacted: bool,
    /// The last acknowledged content of each key whose content is certain.
    pub ledger: BTreeMap<Bytes, Content>,
    /// The leases that clients renew at the active cluster, each with the time of its next renewal.
    pub leases: BTreeMap<i64, Duration>,
    /// Whether something has happened that may make the revisions of the clusters differ.
    pub may_renumber: bool,
    processes: Vec<Process>,
    /// The state and the error message of each process that has ended; empty after status 0.
    pub exits: BTreeMap<usize, (Rc<ProcessState>, String)>,
    /// The time since which each process has been blocking its source.
    blocking_since: BTreeMap<usize, Duration>,
    counter: i64,
    clients_due: Duration,
}

impl World {
    pub fn new(seed: u64) -> World {
        World {
            network: Rc::new(Network::new(seed)),
            active: 0,
            has_clients: false,
            has_v2_copies: false,
            compaction_rarity: 0,
            has_compacted: false,
            ledger: BTreeMap::new(),
            leases: BTreeMap::new(),
            may_renumber: true,
            processes: Vec::new(),
            exits: BTreeMap::new(),
            blocking_since: BTreeMap::new(),
            counter: 0,
            clients_due: Duration::ZERO,
        }
    }

    pub fn model(&self, side: usize) -> std::cell::RefMut<'_, Model> {
        self.network.clusters[side].borrow_mut()
    }

    /// Replaces the new cluster with a restored snapshot of the old one.
    pub fn restore_snapshot(&mut self) {
        let mut copy = self.model(0).clone();
        (copy.is_callboard, copy.is_blockable) = (true, true);
        *self.model(1) = copy;
        self.may_renumber = false;
    }

    /// Returns the options for replicating from the active cluster.
    pub fn replicate(&self) -> Options {
        let (is_reverse, operations_max) = (self.active == 1, OPERATIONS_MAX);
        let position = self.model(1).content(&position::POSITION_KEY);
        let cutover = position.map(|(value, _)| position::Position::parse(&value).revision);
        Options {
            is_reverse,
            switch_timeout: None,
            may_overwrite: false,
            keeps_extra: false,
            allows_lease_expiry: true,
            unblocked_cutover: cutover.filter(|_| is_reverse),
            operations_max,
        }
    }

    pub fn switch(&self) -> Options {
        Options { switch_timeout: Some(SWITCH_TIMEOUT), ..self.replicate() }
    }

    pub fn start(&mut self, options: Options) -> Rc<ProcessState> {
        let number = self.processes.len() + self.exits.len();
        self.network.record(format!("process {number} starts with {options:?}"));
        // Two processes can both apply a change that has no room for a position.
        self.may_renumber |= !self.processes.is_empty();
        self.processes.push(Process::start(&self.network, number, options));
        Rc::clone(&self.processes.last().unwrap().state)
    }

    /// Starts to replicate from the active cluster. After a rollback, the operator first unblocks
    /// the new cluster.
    pub fn start_replication(&mut self) -> Rc<ProcessState> {
        if self.active == 0 && self.model(1).access == Access::Switched {
            self.model(1).set_alarm(Access::Switched, false);
        }
        self.start(self.replicate())
    }

    /// Waits for a process to end. Returns its error message, which is empty after status 0.
    pub fn finish(&mut self, process: &ProcessState) -> String {
        self.run_until(300_000, |world| world.exits.contains_key(&process.number));
        self.exits.get(&process.number).expect("the process never ends").1.clone()
    }

    pub fn run(&mut self, options: Options) -> String {
        let process = self.start(options);
        self.finish(&process)
    }

    /// Runs the world until a function that only reads the clusters has returned.
    pub fn call<T>(&mut self, function: impl AsyncFnOnce(&ProcessState) -> T) -> T {
        let process = ProcessState::new(&self.network, usize::MAX, self.replicate());
        let mut future = pin!(function(&process));
        loop {
            if let Poll::Ready(result) =
                future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return result;
            }
            self.run_for(1);
        }
    }

    pub fn run_for(&mut self, millis: u64) {
        self.run_until(millis, |_| false);
    }

    pub fn run_until(&mut self, millis: u64, is_done: impl Fn(&World) -> bool) {
        let end = self.network.now.get() + Duration::from_millis(millis);
        while self.network.now.get() < end && !is_done(self) {
            let now = self.network.now.get();
            if now >= self.clients_due {
                self.clients_due = now + CLIENT_INTERVAL;
                self.step_clusters();
                self.step_clients();
            }
            for mut process in std::mem::take(&mut self.processes) {
                if let Poll::Ready(result) = process.poll() {
                    self.check_exit(process.state, result);
                } else {
                    self.check_progress(&process.state);
                    self.processes.push(process);
                }
            }
            self.network.advance(self.clients_due.min(end));
        }
    }

    fn step_clusters(&mut self) {
        let network = Rc::clone(&self.network);
        for side in 0..2 {
            let has_expired = self
                .model(side)
                .leases
                .iter()
                .any(|(id, it)| *id < FOLLOWER_LEASE && it.1 < network.now.get());
            self.may_renumber |= has_expired && side != self.active;
            // etcd can take a while to revoke an expired lease.
            let is_due = self.model(side).is_callboard || network.one_in(3);
            if is_due && self.model(side).expire_leases(network.now.get()) {
                network.record(format!("leases expire at {side}"));
            }
            if self.model(side).accepts_writes() && network.one_in(self.compaction_rarity) {
                let revision = self.model(side).revision() - network.below(3) as i64;
                network.record(format!("compaction at {side} to {revision}"));
                self.model(side).compact(revision);
                (self.may_renumber, self.has_compacted) = (true, true);
            }
        }
        let late = network.late.borrow_mut().pop_if(|_| network.one_in(3));
        if let Some((side, guard, operations)) = late {
            let result = self.model(side).commit(Some(&guard), &operations);
            network.record(format!("late transaction at {side}: {result:?}"));
            // One that has no room for a position can be applied again after its retry.
            let has_position = operations.iter().any(|it| position::is_own_key(&it.key));
            self.may_renumber |= matches!(result, Ok(Some(_))) && !has_position;
        }
    }

    fn step_clients(&mut self) {
        let (network, active) = (Rc::clone(&self.network), self.active);
        let now = network.now.get();
        for (&id, due) in self.leases.iter_mut().filter(|(_, due)| **due <= now) {
            let ttl = network.clusters[active].borrow_mut().renew(id, now);
            assert!(ttl > 0, "lease {id} has expired although it is being renewed");
            *due = now + Duration::from_secs(2);
            let source = network.clusters[active].borrow();
            if source.access == Access::Switched || source.is_marked {
                network.clusters[1 - active].borrow_mut().renew(id, now); // as the stand-in
            }
        }
        if !self.has_clients {
            return;
        }
        let key = |prefix: &str| format!("{prefix}{}", network.below(4));
        match network.below(40) {
            0..6 => self.put(active, &[key("key")], 0),
            6..8 => self.delete(active, &key("key")),
            8 => self.put(active, &["shared/key".to_owned()], 0),
            9 => {
                let prefix = key("many");
                let keys = (0..OPERATIONS_MAX).map(|number| format!("{prefix}-{number}"));
                self.put(active, &keys.collect::<Vec<_>>(), 0);
            }
            10 if network.one_in(2) => self.delete(active, "many"),
            11 if network.one_in(2) => {
                self.counter += 1;
                let value = format!("{:VALUE_BYTES_MAX$}", self.counter);
                self.write(active, vec![Operation::set("large".into(), Some((value.into(), 0)))]);
            }
            11 => self.delete(active, "large"),
            12 if self.leases.len() < 3 => _ = self.grant([0, 1, 2, 7][network.below(4) as usize]),
            13 if network.one_in(2) => self.end_lease(network.one_in(2)),
            14 if self.model(active).accepts_writes() => self.model(active).accounts += 1,
            15..25 if self.has_v2_copies => {
                let content = (!network.one_in(3)).then(|| ("copy".into(), 0));
                self.model(1).apply(&[Operation::set(key("v2/").into(), content)]);
                self.may_renumber = true;
            }
            _ => {}
        }
    }

    /// Grants a lease with `count` keys at the active cluster, and keeps renewing it.
    pub fn grant(&mut self, count: usize) -> i64 {
        self.counter += 1;
        let (id, now) = (self.counter, self.network.now.get());
        if self.model(self.active).grant(id, LEASE_TTL, now).is_ok() {
            self.leases.insert(id, now);
            // The keys of different leases alternate, so that no range delete covers one lease.
            for number in 0..count {
                self.put(self.active, &[format!("leased{number}-{id}")], id);
            }
        }
        id
    }

    /// Revokes the oldest lease, or lets it expire.
    pub fn end_lease(&mut self, revokes: bool) {
        let Some((id, _)) = self.leases.pop_first() else { return };
        self.ledger.retain(|_, content| content.as_ref().is_none_or(|(_, lease)| *lease != id));
        if revokes && self.model(self.active).accepts_writes() {
            self.model(self.active).revoke(id);
        }
    }

    pub fn put(&mut self, side: usize, keys: &[String], lease: i64) {
        self.counter += 1;
        let content = Some((self.counter.to_string().into(), lease));
        let put = |key: &String| Operation::set(key.clone().into(), content.clone());
        self.write(side, keys.iter().map(put).collect());
    }

    /// Deletes the keys that begin with `prefix`.
    pub fn delete(&mut self, side: usize, prefix: &str) {
        let (key, range_end) = (prefix.to_owned().into(), format!("{prefix}~").into());
        self.write(side, vec![Operation { key, range_end, ..Operation::default() }]);
    }

    fn write(&mut self, side: usize, operations: Vec<Operation>) {
        let before = self.model(side).revision();
        if self.model(side).commit(None, &operations).is_err() {
            return;
        }
        let revision = self.model(side).changes(before).unwrap().pop();
        for change in revision.into_iter().flat_map(|revision| revision.changes) {
            self.network.record(format!("client at {side}, revision {}: {change:?}", before + 1));
            self.may_renumber |= side != self.active;
            self.ledger.insert(change.key, change.content);
        }
    }

    fn check_progress(&mut self, process: &ProcessState) {
        let now = self.network.now.get();
        let is_current = process.status.revision.get() == self.model(process.source()).revision();
        if is_current && process.options.switch_timeout.is_none() {
            process.explained_at.set(now);
        }
        let silence = now.saturating_sub(process.explained_at.get());
        assert!(
            silence < SILENCE_MAX + CANCEL_TIME,
            "process {} stalls in silence",
            process.number
        );
        if process.status.must_unblock.get() {
            let since = *self.blocking_since.entry(process.number).or_insert(now);
            let limit = SWITCH_TIMEOUT + CANCEL_TIME + Duration::from_secs(1);
            assert!(now < since + limit, "process {} blocks writes for too long", process.number);
        }
    }

    fn check_exit(&mut self, process: Rc<ProcessState>, result: Result<(), Error>) {
        let (source, target) = (process.source(), 1 - process.source());
        let message = match result {
            Ok(()) => String::new(),
            Err(Error::Failed(message)) => message,
            Err(error) => panic!("{error:?} ends a process without an explanation"),
        };
        self.network.record(format!("process {} exits: {message:?}", process.number));
        let has_blocked = self.blocking_since.contains_key(&process.number);
        let is_switch = process.options.switch_timeout.is_some();
        if message.is_empty() && is_switch {
            assert!(self.model(target).accepts_writes(), "status 0, but the target rejects writes");
            assert_eq!(self.model(source).access, Access::Switched);
            self.check_keys(target);
            if self.active == source {
                self.check_cutover(source, target);
                (self.active, self.has_v2_copies) = (target, false);
                // Clients take most of a TTL to get there.
                let arrival = self.network.now.get() + Duration::from_millis(2300);
                self.leases.values_mut().for_each(|due| *due = arrival);
            }
        } else if has_blocked && process.has_canceled.get() && !message.ends_with("exiting") {
            assert_ne!(self.model(source).access, Access::Switching, "the source stays blocked");
        }
        self.exits.insert(process.number, (process, message));
    }

    /// Checks that no acknowledged write is lost.
    pub fn check_keys(&self, side: usize) {
        for (key, content) in &self.ledger {
            assert_eq!(self.model(side).content(key), *content, "{key:?} at cluster {side}");
        }
    }

    fn check_cutover(&self, source: usize, target: usize) {
        let (source, target) = (self.model(source), self.model(target));
        assert_eq!(source.accounts, target.accounts, "users and roles differ");
        assert!(target.is_auth_enabled);
        // A client resumes its watch after the last revision that it has seen, which is at least
        // that of the source's newest key. It must either miss nothing, or be told.
        let seen = source.entries().map(|entry| entry.mod_revision).max().unwrap_or(0);
        if target.compacted() > seen {
            let has_lapsed =
                self.network.log.borrow().iter().any(|it| it.contains("lease revoked"));
            assert!(self.may_renumber || has_lapsed, "revisions differ for no reason");
            return;
        }
        for entry in source.entries() {
            let then = target.range(&entry.key, &Bytes::new(), seen, 1).map(|page| page.entries);
            assert_eq!(then, Ok(vec![entry.clone()]), "watches would miss changes");
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.network.log.borrow().join("\n"));
        }
    }
}
