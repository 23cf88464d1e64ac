//! Virtual time, and a `migrate` process whose requests are delayed, lost, or its last.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    future::{pending, poll_fn},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::{Either, select};

use super::model::{Model, QUOTA};
use crate::engine::{
    AccountSync, Engine, Options, Status, cancel,
    comparison::Comparison,
    contract::{
        Access, Cluster, Content, Entry, Error, FOLLOWER_LEASE, Host, Identity, Lease, Operation,
        Page, Revision,
    },
    position::POSITION_KEY,
};

/// How long a process tries to unblock the source.
pub const CANCEL_TIME: Duration = Duration::from_secs(10);

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    LostRequest,
    LostResponse,
    /// The process is killed after the request has been applied.
    Crash,
    /// The process gets a signal after the request has been applied.
    Signal,
}

pub const FAULTS: [Fault; 4] =
    [Fault::LostRequest, Fault::LostResponse, Fault::Crash, Fault::Signal];

/// The two clusters, old and new, and the network that leads to them.
pub struct Network {
    pub clusters: [RefCell<Model>; 2],
    pub now: Cell<Duration>,
    random: Cell<u64>,
    timers: RefCell<Vec<(Duration, Waker)>>,
    /// One in this many writes meets a fault, or none if 0.
    pub fault_rarity: Cell<u64>,
    /// The number of writes so far, and a fault for the write with a given number.
    pub writes: Cell<u64>,
    pub planned_fault: Cell<Option<(u64, Fault)>>,
    /// The time until which no process reaches a cluster.
    pub partitioned_until: Cell<Duration>,
    /// The time until which requests to the old cluster are held up.
    pub stalled_until: Cell<Duration>,
    /// Transactions that have timed out, but may still arrive.
    pub late: RefCell<Vec<(usize, Entry, Vec<Operation>)>>,
    /// Whether the test keeps leases alive after a cutover, in place of a replicating process.
    pub has_stand_in: Cell<bool>,
    /// What has happened, for the report of a failure.
    pub log: RefCell<Vec<String>>,
}

impl Network {
    pub fn new(seed: u64) -> Network {
        Network {
            clusters: [false, true].map(|is_callboard| RefCell::new(Model::new(is_callboard))),
            now: Cell::default(),
            random: Cell::new(seed),
            timers: RefCell::default(),
            fault_rarity: Cell::new(0),
            writes: Cell::new(0),
            planned_fault: Cell::new(None),
            partitioned_until: Cell::default(),
            stalled_until: Cell::default(),
            late: RefCell::default(),
            has_stand_in: Cell::new(true),
            log: RefCell::default(),
        }
    }

    /// Returns a number below `bound`, from a `SplitMix64` generator.
    pub fn below(&self, bound: u64) -> u64 {
        self.random.update(|state| state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        let mut bits = self.random.get();
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % bound
    }

    /// Returns true once in `rarity` calls, and never if that is 0.
    pub fn one_in(&self, rarity: u64) -> bool {
        rarity > 0 && self.below(rarity) == 0
    }

    pub fn record(&self, event: String) {
        self.log.borrow_mut().push(format!("{:8.3} {event}", self.now.get().as_secs_f64()));
    }

    /// Advances to the next timer, but not beyond `limit`.
    pub fn advance(&self, limit: Duration) {
        let mut timers = self.timers.borrow_mut();
        self.now.set(timers.iter().map(|(at, _)| *at).fold(limit, Duration::min));
        timers.extract_if(.., |(at, _)| *at <= self.now.get()).for_each(|(_, waker)| waker.wake());
    }

    async fn sleep(&self, duration: Duration) {
        let (until, mut is_registered) = (self.now.get() + duration, false);
        poll_fn(|context| {
            if self.now.get() >= until {
                return Poll::Ready(());
            }
            if !std::mem::replace(&mut is_registered, true) {
                self.timers.borrow_mut().push((until, context.waker().clone()));
            }
            Poll::Pending
        })
        .await;
    }
}

/// The state of a process that the test can see.
pub struct ProcessState {
    network: Rc<Network>,
    pub number: usize,
    pub options: Options,
    pub status: Status,
    /// A crash or a signal that has struck the process.
    pub fault: Cell<Option<Fault>>,
    pub notes: RefCell<Vec<String>>,
    /// When the process last said what it is waiting for, or was up to date.
    pub explained_at: Cell<Duration>,
    pub started_at: Duration,
    pub has_canceled: Cell<bool>,
    /// Whether the process is stopped, and the request that it is sending is held up.
    pub is_paused: Cell<bool>,
    /// The positions that it has sent.
    positions: RefCell<BTreeSet<Content>>,
}

/// A running `migrate` process.
pub struct Process {
    pub state: Rc<ProcessState>,
    future: Pin<Box<dyn Future<Output = Result<(), Error>>>>,
}

impl Process {
    pub fn start(network: &Rc<Network>, number: usize, options: Options) -> Process {
        let state = Rc::new(ProcessState::new(network, number, options));
        Process { state: Rc::clone(&state), future: Box::pin(async move { state.run().await }) }
    }

    /// Lets the process run until it waits. Returns its result if it has ended.
    pub fn poll(&mut self) -> Poll<Result<(), Error>> {
        if self.state.fault.get() == Some(Fault::Crash) {
            return Poll::Ready(Err(Error::Failed("crashed".to_owned())));
        }
        if self.state.is_paused.get() {
            return Poll::Pending;
        }
        self.future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }
}

impl ProcessState {
    pub fn new(network: &Rc<Network>, number: usize, options: Options) -> ProcessState {
        ProcessState {
            network: Rc::clone(network),
            number,
            options,
            status: Status::default(),
            fault: Cell::new(None),
            notes: RefCell::default(),
            explained_at: network.now.clone(),
            started_at: network.now.get(),
            has_canceled: Cell::new(false),
            is_paused: Cell::new(false),
            positions: RefCell::default(),
        }
    }

    pub fn source(&self) -> usize {
        usize::from(self.options.is_reverse)
    }

    pub fn connect(&self) -> [Connection<'_>; 2] {
        [(0, "old"), (1, "new")].map(|(side, name)| {
            let is_blockable = self.network.clusters[side].borrow().is_blockable;
            let identity = Identity { name: name.to_owned(), id: name.to_owned(), is_blockable };
            Connection { process: self, side, identity }
        })
    }

    /// Does what the command does.
    async fn run(&self) -> Result<(), Error> {
        let clusters = self.connect();
        let engine = Engine::new(
            &clusters[self.source()],
            &clusters[1 - self.source()],
            self,
            self,
            self.options,
            &self.status,
        );
        let signal = poll_fn(|_| match self.fault.get() {
            Some(Fault::Signal) => Poll::Ready(Err(Error::Failed("interrupted".to_owned()))),
            _ => Poll::Pending,
        });
        let result = select(signal, Box::pin(engine.run())).await.factor_first().0;
        let canceling = pin!(cancel(&clusters[self.source()], self, &self.status));
        let timeout = pin!(self.sleep(CANCEL_TIME));
        let canceled = select(canceling, timeout).await;
        self.has_canceled.set(matches!(canceled, Either::Left((Ok(()), _))));
        result
    }

    fn models(&self) -> (&RefCell<Model>, &RefCell<Model>) {
        (&self.network.clusters[self.source()], &self.network.clusters[1 - self.source()])
    }
}

impl Host for ProcessState {
    fn now(&self) -> Duration {
        self.network.now.get()
    }

    async fn sleep(&self, duration: Duration) {
        self.network.sleep(duration).await;
    }

    fn note(&self, message: String) {
        if message.starts_with("waiting for") {
            self.explained_at.set(self.now());
        }
        self.network.record(format!("process {}: {message}", self.number));
        self.notes.borrow_mut().push(message);
    }
}

impl AccountSync for ProcessState {
    async fn plan(&self) -> Result<(), Error> {
        self.sleep(Duration::from_millis(self.network.below(300))).await;
        Ok(())
    }

    async fn check_protection(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn copy(&self, _: bool) -> Result<(), Error> {
        let (source, target) = self.models();
        target.borrow_mut().accounts = source.borrow().accounts;
        // This sometimes takes so long that the process cannot renew leases in time.
        if self.network.one_in(self.network.fault_rarity.get() / 4) {
            self.network.partitioned_until.set(self.now() + Duration::from_secs(4));
            self.sleep(Duration::from_secs(4)).await;
        }
        Ok(())
    }

    async fn compare(&self, comparison: &mut Comparison) -> Result<(), Error> {
        if self.models().0.borrow().accounts == u32::MAX {
            comparison.add_loss("the v2 store".to_owned());
        }
        Ok(())
    }

    async fn recheck(&self, _: bool) -> Result<Comparison, Error> {
        let mut comparison = Comparison::default();
        self.compare(&mut comparison).await?;
        Ok(comparison)
    }

    async fn has_v2_store(&self) -> bool {
        !self.options.is_reverse
    }

    async fn was_v2_key(&self, _: &[u8], _: &[u8]) -> Result<bool, Error> {
        Ok(false)
    }

    async fn is_v2_key(&self, key: &[u8]) -> Result<bool, Error> {
        Ok(!self.options.is_reverse && key.starts_with(b"v2"))
    }

    async fn activate(&self) -> Result<(), Error> {
        self.models().1.borrow_mut().is_auth_enabled = true;
        Ok(())
    }
}

/// A process's connection to one cluster.
pub struct Connection<'a> {
    process: &'a ProcessState,
    side: usize,
    identity: Identity,
}

impl Connection<'_> {
    /// Sends a request. `write` describes it if it changes the cluster.
    async fn request<T>(
        &self,
        write: Option<String>,
        apply: impl FnOnce(&mut Model, Duration) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let ProcessState { network, number, .. } = self.process;
        let latency = || {
            let millis = if network.one_in(20) { 10 + 5 * network.below(20) } else { 5 };
            network.sleep(Duration::from_millis(millis))
        };
        latency().await;
        if self.side == 0 {
            network.sleep(network.stalled_until.get().saturating_sub(network.now.get())).await;
        }
        let rarity = network.fault_rarity.get();
        let mut fault = network.one_in(10 * rarity).then_some(Fault::LostResponse);
        if write.is_some() {
            network.writes.update(|writes| writes + 1);
            let planned = network.planned_fault.get().filter(|it| it.0 == network.writes.get());
            let random = network.one_in(rarity).then(|| FAULTS[network.below(4) as usize]);
            fault = planned.map(|(_, fault)| fault).or(random);
        }
        if fault == Some(Fault::LostRequest) || network.now.get() < network.partitioned_until.get()
        {
            return Err(Error::Unavailable);
        }
        let model = &network.clusters[self.side];
        let result = apply(&mut model.borrow_mut(), network.now.get());
        if let Some(write) = write {
            let (name, revision, error) =
                (&self.identity.name, model.borrow().revision(), result.as_ref().err());
            network.record(format!(
                "process {number} at {name}: {write} -> {revision} {error:?} {fault:?}"
            ));
        }
        match fault {
            Some(Fault::LostResponse) => return Err(Error::Unavailable),
            Some(fault) if self.process.fault.replace(Some(fault)).is_none() => pending().await,
            _ => latency().await,
        }
        result
    }
}

impl Cluster for Connection<'_> {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    async fn range(
        &self,
        key: Bytes,
        end: Bytes,
        revision: i64,
        limit: i64,
    ) -> Result<Page, Error> {
        self.request(None, |model, _| model.range(&key, &end, revision, limit)).await
    }

    async fn commit(
        &self,
        guard: Option<Entry>,
        operations: Vec<Operation>,
    ) -> Result<Option<i64>, Error> {
        let is_probe = |it: &Operation| it.key.ends_with(b"/absent") && it.content.is_none();
        let is_source = self.side == self.process.source();
        assert!(!is_source || operations.iter().all(is_probe), "the source gets {operations:?}");
        // Otherwise, a late transaction could follow another one than it was meant to.
        for position in operations.iter().filter(|it| it.key == POSITION_KEY) {
            let is_new = self.process.positions.borrow_mut().insert(position.content.clone());
            assert!(is_new, "two transactions store the same position");
        }
        let contents: Vec<_> = operations.iter().map(|it| (&it.key, &it.content)).collect();
        let write = Some(format!("{contents:?}"));
        let result =
            self.request(write, |model, _| model.commit(guard.as_ref(), &operations)).await;
        if let (Err(Error::Unavailable), Some(guard)) = (&result, guard) {
            self.process.network.late.borrow_mut().push((self.side, guard, operations));
        }
        result
    }

    async fn changes(&self, after: i64, _: bool, wait: Duration) -> Result<Vec<Revision>, Error> {
        let network = &self.process.network;
        let deadline = network.now.get() + wait;
        while network.clusters[self.side].borrow().revision() <= after
            && network.now.get() < deadline
        {
            network.sleep(Duration::from_millis(50)).await;
        }
        self.request(None, |model, _| model.changes(after)).await
    }

    async fn leases(&self) -> Result<Option<BTreeSet<i64>>, Error> {
        self.request(None, |model, _| {
            Ok(model.is_blockable.then(|| model.leases.keys().copied().collect()))
        })
        .await
    }

    async fn lease(&self, id: i64, _: bool) -> Result<Option<Lease>, Error> {
        let ProcessState { network, options, .. } = self.process;
        if id == FOLLOWER_LEASE && network.has_stand_in.get() && options.switch_timeout.is_some() {
            return Ok(Some(Lease { ttl: 3, granted_ttl: 3, term: 0, keys: Vec::new() }));
        }
        self.request(None, |model, now| Ok(model.lease(id, now))).await
    }

    async fn grant(&self, id: i64, ttl: i64) -> Result<(), Error> {
        self.request(Some(format!("grant {id}")), |model, now| model.grant(id, ttl, now)).await
    }

    async fn revoke(&self, id: i64) -> Result<i64, Error> {
        let revoke = |model: &mut Model, now| {
            model.check_unblocked()?;
            if model.lease(id, now).is_some_and(|it| it.ttl < 0 && !it.keys.is_empty()) {
                self.process.network.record(format!("expired lease revoked at {}", self.side));
            }
            model.revoke(id);
            Ok(model.revision())
        };
        self.request(Some(format!("revoke {id}")), revoke).await
    }

    async fn renew(&self, ids: &[i64]) -> Result<Vec<(i64, i64)>, Error> {
        let renew = |model: &mut Model, now| {
            Ok(ids.iter().map(|&id| (model.renew(id, now), model.revision())).collect())
        };
        self.request(None, renew).await
    }

    async fn access(&self) -> Result<Access, Error> {
        self.request(None, |model, _| Ok(model.access)).await
    }

    async fn set_alarm(&self, alarm: Access, is_raised: bool) -> Result<(), Error> {
        let set = |model: &mut Model, _| {
            model.set_alarm(alarm, is_raised);
            Ok(())
        };
        self.request(Some(format!("{alarm:?} {is_raised}")), set).await
    }

    async fn space(&self) -> Result<Option<(i64, i64)>, Error> {
        self.request(None, |model, _| Ok(Some((model.size, QUOTA)))).await
    }

    async fn raise_revision(&self, revision: i64) -> Result<Option<i64>, Error> {
        let raise = |model: &mut Model, _| {
            let previous = model.is_callboard.then(|| model.revision());
            if previous.is_some_and(|previous| previous < revision) {
                model.raise_revision(revision);
                self.process.network.record(format!("compaction at {} to {revision}", self.side));
            }
            Ok(previous)
        };
        self.request(Some(format!("raise to {revision}")), raise).await
    }

    async fn open_trial(&self) -> Result<Option<i64>, Error> {
        Ok(None)
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        let compact = |model: &mut Model, _| {
            model.compact(revision);
            Ok(())
        };
        self.request(Some(format!("compact {revision}")), compact).await
    }
}
