//! The simulated machine on which the product's startup loop runs.
//!
//! The loop is a future. A step that involves the rest of the world leaves a [`Call`] and suspends it,
//! and the world resumes it with the [`Outcome`].

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use callboard::startup::eligibility::Applicant;
use callboard::startup::{
    self, Answer, Ask, Directory, Host, InitialMembership, Loaded, Progress, Refusal,
    StartupOptions,
};
use callboard::storage::data_dir::DataDir;
use callboard::storage::disk::DiskError;
use callboard::storage::known_peers::KnownPeers;
use callboard::storage::member_init::MemberInitError;
use callboard::storage::mvcc::Member;
use callboard::storage::recovery::Recovered;
use callboard::storage::sim_disk::SimDisk;
use callboard::storage::snapshot::SnapshotDir;
use callboard::storage::wal::Wal;
use callboard::types::UnixNanos;
use callboard::wire::rejoin::RejoinRequest;

pub const ROOT: &str = "/data";

/// What a start finds on the disk.
pub struct Opened {
    pub data_dir: DataDir,
    pub snapshots: SnapshotDir,
    pub recovered: Recovered,
    pub wal: Wal,
    pub known_peers: KnownPeers,
}

/// A step that the world executes.
#[expect(clippy::large_enum_variant, reason = "there is one value at a time")]
pub enum Call {
    Discover(Option<Vec<Member>>),
    Ask(Ask),
    Load(Option<InitialMembership>),
}

/// The result of a [`Call`].
pub enum Outcome {
    Discovered(Applicant),
    Answered(Vec<(String, Answer)>),
    Loaded(Result<Loaded<Box<Opened>>, Exit>),
}

/// Why a process has ended before it became a member.
pub enum Exit {
    Refused(Refusal),
    Disk(String),
}

impl From<Refusal> for Exit {
    fn from(refusal: Refusal) -> Exit {
        Exit::Refused(refusal)
    }
}

impl From<DiskError> for Exit {
    fn from(error: DiskError) -> Exit {
        Exit::Disk(error.to_string())
    }
}

impl From<MemberInitError> for Exit {
    fn from(error: MemberInitError) -> Exit {
        Exit::Disk(error.to_string())
    }
}

/// What the loop and the world pass to each other.
#[derive(Default)]
struct Exchange {
    call: Option<Call>,
    outcome: Option<Outcome>,
    clocks: (Duration, UnixNanos),
    progress: Vec<Progress>,
}

type Loop = Pin<Box<dyn Future<Output = Result<Box<Opened>, Exit>>>>;

/// A process that is starting.
pub struct Starting {
    /// Identifies the process.
    pub process: u64,
    /// Its latest round of queries.
    pub ask: Option<Ask>,
    /// The replies to the rejoin request of that round.
    pub replies: Vec<(String, Answer)>,
    exchange: Rc<RefCell<Exchange>>,
    running: Loop,
}

/// Where the loop has stopped.
#[expect(clippy::large_enum_variant, reason = "there is one value at a time")]
pub enum Stopped {
    At(Call),
    Ended(Result<Box<Opened>, Exit>),
}

impl Starting {
    pub fn new(disk: SimDisk, options: StartupOptions) -> Starting {
        let (process, exchange) = (options.process, Rc::default());
        let mut machine = Machine { disk, locked: None, exchange: Rc::clone(&exchange) };
        let running = Box::pin(async move { startup::run(&mut machine, options).await });
        Starting { process, ask: None, replies: Vec::new(), exchange, running }
    }

    /// Runs the loop until it needs the world again. Also returns the progress that it has reported.
    pub fn resume(
        &mut self,
        outcome: Option<Outcome>,
        clocks: (Duration, UnixNanos),
    ) -> (Stopped, Vec<Progress>) {
        self.exchange.replace(Exchange { outcome, clocks, ..Exchange::default() });
        let polled = self.running.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let Exchange { call, progress, .. } = self.exchange.take();
        match polled {
            Poll::Ready(result) => (Stopped::Ended(result), progress),
            Poll::Pending => (Stopped::At(call.expect("only calls suspend the loop")), progress),
        }
    }

    pub fn request(&self) -> Option<&RejoinRequest> {
        self.ask.as_ref()?.rejoin.as_ref()
    }
}

struct Machine {
    disk: SimDisk,
    locked: Option<DataDir>,
    exchange: Rc<RefCell<Exchange>>,
}

impl Machine {
    async fn call(&self, call: Call) -> Outcome {
        self.exchange.borrow_mut().call = Some(call);
        poll_fn(|_| self.exchange.borrow_mut().outcome.take().map_or(Poll::Pending, Poll::Ready))
            .await
    }
}

/// Adoption has a world of its own, and no volume is mounted late.
impl Host for Machine {
    type Data = Box<Opened>;
    type Error = Exit;

    fn has_etcd_data(&self) -> bool {
        false
    }

    async fn adopt(&mut self) -> Result<(), Exit> {
        pending().await
    }

    fn lock(&mut self, _create: bool) -> Result<Option<Directory<'_>>, Exit> {
        if self.locked.is_none() {
            let dir = DataDir::open(&self.disk, Path::new(ROOT), None);
            self.locked = Some(dir.map_err(|error| Exit::Disk(error.to_string()))?);
        }
        Ok(self.locked.as_ref().map(|dir| (Arc::new(self.disk.clone()) as _, dir)))
    }

    fn unlock(&mut self) {
        self.locked = None;
    }

    fn has_disk_changed(&self) -> bool {
        false
    }

    async fn wait_for_disk_change(&mut self) {
        pending::<()>().await;
    }

    async fn discover(&mut self, known: Option<Vec<Member>>) -> Result<Applicant, Exit> {
        let Outcome::Discovered(applicant) = self.call(Call::Discover(known)).await else {
            panic!("the outcome is that of another call")
        };
        Ok(applicant)
    }

    async fn ask(&mut self, ask: Ask) -> Result<Vec<(String, Answer)>, Exit> {
        let Outcome::Answered(answers) = self.call(Call::Ask(ask)).await else {
            panic!("the outcome is that of another call")
        };
        Ok(answers)
    }

    fn is_same_address(&self, one: &[String], other: &[String]) -> bool {
        one == other
    }

    async fn load(
        &mut self,
        initial: Option<InitialMembership>,
    ) -> Result<Loaded<Box<Opened>>, Exit> {
        let Outcome::Loaded(loaded) = self.call(Call::Load(initial)).await else {
            panic!("the outcome is that of another call")
        };
        loaded
    }

    fn report(&mut self, _: &RejoinRequest, progress: Progress) {
        self.exchange.borrow_mut().progress.push(progress);
    }

    fn now(&self) -> Duration {
        self.exchange.borrow().clocks.0
    }

    fn wall_clock(&self) -> UnixNanos {
        self.exchange.borrow().clocks.1
    }
}
