//! The simulated machine on which the production loop of an adoption runs.
//!
//! The loop is a future. It stops at each [`Call`], and the world resumes it with the [`Outcome`].

use std::{
    cell::{Ref, RefCell},
    collections::BTreeMap,
    future::{poll_fn, ready},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use callboard::{
    startup::adoption::{
        Awaited, JoinError, Peer,
        driver::{self, AdoptionEvent, AdoptionHost, AdoptionOptions, EtcdData, Polling},
    },
    storage::{
        adoption::EtcdFiles,
        etcd_dir::EtcdLog,
        mvcc::{State, codec},
    },
    types::MemberId,
    wire::adoption::AdoptionReport,
};

use super::{OPTIONS, etcd::IDS};

/// What the loop is about to do.
pub enum Call {
    Start,
    Receive,
    Read,
    CatchUp { member: MemberId, digest: u32 },
    Pledge { member: MemberId, peers: Vec<Peer> },
    Finish { digest: Option<u32>, is_source: bool },
}

/// The result of a [`Call`].
pub enum Outcome {
    Proceed,
    Unavailable,
    Responses(Vec<(u64, Response)>),
    Data(Box<EtcdData>),
    /// The state from which a peer serves its changes.
    Served(Box<State>),
}

/// The result of the latest query of a peer.
pub enum Response {
    Pending,
    /// etcd is running, or nothing.
    Absent,
    Busy,
    Report(Box<Peer>),
}

/// Why the loop has failed.
pub enum Failure {
    Disk,
    Unreadable { is_late: bool },
    Rejected(JoinError),
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Failure {
        Failure::Rejected(error)
    }
}

/// Why a member joins without its data.
#[derive(Clone, Copy, PartialEq)]
pub enum LateJoin {
    Outdated,
    Unusable,
}

/// What the loop has published and reported.
#[derive(Default)]
pub struct Status {
    pub published: Option<(AdoptionReport, State)>,
    /// What the member has waited for in its last step.
    pub awaited: Option<Awaited>,
    /// When the member first delayed its claim.
    pub delayed_at: Option<Duration>,
    pub late_join: Option<LateJoin>,
}

#[derive(Default)]
struct Exchange {
    now: Duration,
    call: Option<Call>,
    outcome: Option<Outcome>,
    status: Status,
}

/// A process that runs the loop. Dropping it kills the process.
pub struct Adopter {
    running: Pin<Box<dyn Future<Output = Result<(), Failure>>>>,
    exchange: Rc<RefCell<Exchange>>,
}

impl Adopter {
    /// Creates the process of the member whose files contain `log`.
    pub fn new(files: EtcdFiles, log: EtcdLog, options: AdoptionOptions) -> Adopter {
        let exchange =
            Rc::new(RefCell::new(Exchange { call: Some(Call::Start), ..<_>::default() }));
        let mut host = Host {
            files: Some(files),
            log,
            responses: BTreeMap::new(),
            exchange: Rc::clone(&exchange),
        };
        let running = Box::pin(async move { driver::run(&mut host, options).await });
        Adopter { running, exchange }
    }

    pub fn status(&self) -> Ref<'_, Status> {
        Ref::map(self.exchange.borrow(), |exchange| &exchange.status)
    }

    pub fn take_call(&self) -> Call {
        self.exchange.borrow_mut().call.take().expect("the loop stops only at a call")
    }

    /// Runs the loop until its next call or its end.
    pub fn resume(&mut self, outcome: Outcome, now: Duration) -> Poll<Result<(), Failure>> {
        let mut exchange = self.exchange.borrow_mut();
        (exchange.outcome, exchange.now, exchange.status.awaited) = (Some(outcome), now, None);
        drop(exchange);
        self.running.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }
}

struct Host {
    files: Option<EtcdFiles>,
    log: EtcdLog,
    /// Has an entry for each peer that is being queried.
    responses: BTreeMap<u64, Response>,
    exchange: Rc<RefCell<Exchange>>,
}

impl Host {
    fn call(&self, call: Call) -> impl Future<Output = Outcome> {
        let mut exchange = self.exchange.borrow_mut();
        (exchange.call, exchange.outcome) = (Some(call), None);
        poll_fn(|_| self.exchange.borrow_mut().outcome.take().map_or(Poll::Pending, Poll::Ready))
    }
}

impl AdoptionHost for Host {
    type Error = Failure;

    fn mark_late(_: Failure) -> Failure {
        Failure::Unreadable { is_late: true }
    }

    fn now(&self) -> Duration {
        self.exchange.borrow().now
    }

    fn compute<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        ready(work())
    }

    fn report(&mut self, event: AdoptionEvent<'_, Failure>) {
        let Exchange { now, status, .. } = &mut *self.exchange.borrow_mut();
        match event {
            AdoptionEvent::OutdatedData => status.late_join = Some(LateJoin::Outdated),
            AdoptionEvent::UnusableData(_) => status.late_join = Some(LateJoin::Unusable),
            AdoptionEvent::AwaitingConfirmation => _ = status.delayed_at.get_or_insert(*now),
            AdoptionEvent::Waiting { awaited, .. } => status.awaited = Some(awaited),
            AdoptionEvent::Chosen { .. } => {}
        }
    }

    fn poll_peers(&mut self, polling: Polling<'_>) {
        match polling {
            Polling::AddKnown | Polling::AddReported(_) => {
                for id in IDS.into_iter().filter(|&id| id != self.log.member.0) {
                    self.responses.entry(id).or_insert(Response::Pending);
                }
            }
            Polling::Restart => self.responses.values_mut().for_each(|it| *it = Response::Pending),
            Polling::Clear => self.responses.clear(),
        }
    }

    /// Needs no timer, because the world resumes every process regularly.
    async fn receive(&mut self, _: Option<Duration>) {
        let Outcome::Responses(responses) = self.call(Call::Receive).await else { unreachable!() };
        for (id, response) in responses {
            self.responses.entry(id).and_modify(|latest| *latest = response);
        }
    }

    fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.responses.values().filter_map(|response| match response {
            Response::Report(peer) => Some(&**peer),
            _ => None,
        })
    }

    fn has_pending_peer(&self) -> bool {
        self.responses.values().any(|it| matches!(it, Response::Pending))
    }

    fn has_busy_peer(&self) -> bool {
        self.responses.values().any(|it| matches!(it, Response::Busy))
    }

    fn publish(&mut self, own: &AdoptionReport, state: &State) {
        self.exchange.borrow_mut().status.published = Some((own.clone(), state.clone()));
    }

    async fn catch_up(&self, member: MemberId, digest: u32, mut state: State) -> Option<State> {
        let Outcome::Served(source) = self.call(Call::CatchUp { member, digest }).await else {
            return None;
        };
        loop {
            let page = codec::encode_delta(&source, state.revision)?;
            if codec::apply_delta(&mut state, &page).unwrap() {
                return Some(state);
            }
        }
    }

    fn survey(&self) -> Option<EtcdLog> {
        Some(EtcdLog { voter_sets: Vec::new(), members: Vec::new(), ..self.log })
    }

    async fn read(&self) -> Result<EtcdData, Failure> {
        match self.call(Call::Read).await {
            Outcome::Data(data) => Ok(*data),
            _ => Err(Failure::Unreadable { is_late: false }),
        }
    }

    fn pledged(&self) -> Option<MemberId> {
        self.files.as_ref().unwrap().pledged()
    }

    async fn pledge(&mut self, member: MemberId) -> Result<(), Failure> {
        self.call(Call::Pledge { member, peers: self.peers().cloned().collect() }).await;
        self.files.as_mut().unwrap().pledge(member).map_err(|_| Failure::Disk)
    }

    fn prepare(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
    ) -> impl Future<Output = Result<(), Failure>> {
        let origin = origin.as_ref().map(|(state, digest)| (state, *digest));
        ready(self.files.as_mut().unwrap().prepare(log, origin, OPTIONS).map_err(|_| Failure::Disk))
    }

    async fn finish(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
        is_source: bool,
    ) -> Result<(), Failure> {
        self.call(Call::Finish { digest: origin.as_ref().map(|it| it.1), is_source }).await;
        self.prepare(log, origin).await?;
        self.files.take().unwrap().finish().map_err(|_| Failure::Disk)
    }
}
