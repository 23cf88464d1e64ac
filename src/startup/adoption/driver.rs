//! The loop that executes the steps of an adoption.

use std::{collections::BTreeMap, time::Duration};

use super::{
    AdoptionStep, Awaited, Election, JoinError, Peer, agreement,
    late::{FIRST_QUERY_TIMEOUT, Responses, SETTLE_TIMEOUT},
    publish_supporters,
};
use crate::{
    storage::{
        etcd_dir::EtcdLog,
        mvcc::{State, codec},
    },
    types::MemberId,
    wire::adoption::{AdoptionReport, DataSummary},
};

/// The settings that affect an adoption.
pub struct AdoptionOptions {
    /// `advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// `force-new-cluster`.
    pub is_forced: bool,
}

/// The contents of etcd's files.
pub struct EtcdData {
    pub log: EtcdLog,
    /// The state after the whole log.
    pub state: State,
    pub has_v2_data: bool,
}

/// A change to the set of peers that are queried repeatedly.
#[derive(Clone, Copy)]
pub enum Polling<'a> {
    /// Add the peers that are known without reading etcd's data.
    AddKnown,
    /// Add the members that this report or a peer's lists.
    AddReported(&'a AdoptionReport),
    /// Discard the responses, and query the same peers again.
    Restart,
    /// Discard the responses and the peers.
    Clear,
}

/// An event that a host may log or count.
pub enum AdoptionEvent<'a, E> {
    /// The member joins without reading its data, because the cluster began at another entry.
    OutdatedData,
    /// The member joins although reading its data has failed with this error.
    UnusableData(&'a E),
    /// The member delays its claim.
    AwaitingConfirmation,
    /// The member `own` is waiting for its peers.
    Waiting { own: &'a AdoptionReport, awaited: Awaited },
    /// The member `own` continues from the data of `chosen`.
    Chosen { own: &'a AdoptionReport, chosen: &'a AdoptionReport },
}

/// The machine on which etcd's files are adopted. It has locked them.
#[expect(async_fn_in_trait, reason = "startup runs on one thread")]
pub trait AdoptionHost {
    /// Why the adoption fails.
    type Error: From<JoinError>;

    /// Adds to an error of [`Self::read`] that other members can no longer return to etcd.
    fn mark_late(error: Self::Error) -> Self::Error;

    /// Returns the time since an arbitrary epoch.
    fn now(&self) -> Duration;

    /// Runs a computation that reads a whole state.
    async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T;

    fn report(&mut self, event: AdoptionEvent<'_, Self::Error>);

    fn poll_peers(&mut self, polling: Polling<'_>);

    /// Waits for the next response, at most until [`Self::now`] reaches `deadline`.
    async fn receive(&mut self, deadline: Option<Duration>);

    /// Returns the latest reports. Only [`Self::receive`] and [`Self::poll_peers`] change them.
    fn peers(&self) -> impl Iterator<Item = &Peer>;

    /// Returns whether the first query of some peer is still in flight.
    fn has_pending_peer(&self) -> bool;

    /// Returns whether some peer runs Callboard and is loading its data.
    fn has_busy_peer(&self) -> bool;

    /// Serves this report, and the changes in `state`, to the peers.
    fn publish(&mut self, own: &AdoptionReport, state: &State);

    /// Applies to `state` what it lacks of the state with this digest, which the waiting `member`
    /// has. Returns `None` if the changes are unavailable.
    async fn catch_up(&self, member: MemberId, digest: u32, state: State) -> Option<State>;

    /// Reads only the IDs and the position of etcd's log, if the files allow that.
    fn survey(&self) -> Option<EtcdLog>;

    /// Reads etcd's data, and checks that a member can run with it.
    async fn read(&self) -> Result<EtcdData, Self::Error>;

    /// Returns the pledge that is on disk.
    fn pledged(&self) -> Option<MemberId>;

    /// Durably pledges to `member`, which locks etcd out.
    async fn pledge(&mut self, member: MemberId) -> Result<(), Self::Error>;

    /// Writes the member's first files. `origin` is its first state, with the digest.
    async fn prepare(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
    ) -> Result<(), Self::Error>;

    /// Writes the files as [`Self::prepare`] does, and makes the directory a member's. `is_source`
    /// is true for the winner of the election.
    async fn finish(
        &mut self,
        log: &EtcdLog,
        origin: Option<(State, u32)>,
        is_source: bool,
    ) -> Result<(), Self::Error>;
}

/// Runs an adoption until the directory can be opened as a member's.
pub async fn run<H: AdoptionHost>(host: &mut H, options: AdoptionOptions) -> Result<(), H::Error> {
    if !options.is_forced {
        host.poll_peers(Polling::AddKnown);
    }
    receive_until(host, FIRST_QUERY_TIMEOUT, |host| responses(host).is_complete()).await;
    if let Some(log) = survey(host).filter(|log| responses(host).is_outdated(log)) {
        host.report(AdoptionEvent::OutdatedData);
        return join_without_data(host, log).await;
    }
    let error = match host.read().await {
        Ok(data) => return run_election(host, data, options).await,
        Err(error) => error,
    };
    host.poll_peers(Polling::Restart);
    receive_until(host, SETTLE_TIMEOUT, |host| responses(host).is_settled()).await;
    if let Some(log) = survey(host).filter(|log| responses(host).adopted_at(log).is_some()) {
        host.report(AdoptionEvent::UnusableData(&error));
        return join_without_data(host, log).await;
    }
    Err(if responses(host).has_fenced_peer() { H::mark_late(error) } else { error })
}

/// Takes part in the election, or joins its winner.
async fn run_election<H: AdoptionHost>(
    host: &mut H,
    EtcdData { log, state, has_v2_data }: EtcdData,
    options: AdoptionOptions,
) -> Result<(), H::Error> {
    let (data, mut state) = summarize::<H>(state, has_v2_data).await;
    let mut own = AdoptionReport {
        log,
        pledge: host.pledged(),
        client_urls: options.client_urls,
        data,
        comparisons: Vec::new(),
    };
    // This member's state and those that it has caught up to, by digest. They share their memory.
    let mut states = BTreeMap::from([(data.digest, state.clone())]);
    let mut election = Election::new(options.is_forced);
    host.poll_peers(Polling::Clear);
    let (digest, is_source) = loop {
        host.publish(&own, &state);
        let step = election.next(&own, host.peers(), host.now())?;
        match step {
            AdoptionStep::Lead => {
                host.report(AdoptionEvent::Chosen { own: &own, chosen: &own });
                let (members, mut digest) = (state.members().to_vec(), data.digest);
                publish_supporters(&mut state, &own, host.peers());
                if state.members() != members {
                    (digest, state) = H::compute(move || (codec::digest(&state), state)).await;
                    states.insert(digest, state);
                }
                break (Some(digest), true);
            }
            AdoptionStep::Join(digest) => break (digest, false),
            AdoptionStep::CatchUp(member) => {
                let other = report_of(host, member).expect("the engine has its report");
                let theirs = other.data;
                let mut result = None;
                if let Some(state) = host.catch_up(member, theirs.digest, state.clone()).await {
                    let (summary, state) = summarize::<H>(state, theirs.has_v2_data).await;
                    states.insert(summary.digest, state);
                    result = Some(summary);
                }
                own.comparisons.push(agreement::compare(&own, &other, result.as_ref()));
            }
            AdoptionStep::AwaitConfirmation => {
                host.report(AdoptionEvent::AwaitingConfirmation);
                host.receive(None).await;
            }
            AdoptionStep::Pledge(member) => {
                host.pledge(member).await?;
                own.pledge = Some(member);
                host.publish(&own, &state);
                let claimant = report_of(host, member);
                if let Some(chosen) = &claimant {
                    host.report(AdoptionEvent::Chosen { own: &own, chosen });
                }
                // All members write their files concurrently, before the winner is known.
                let expected =
                    if member == own.log.member { Some(&own) } else { claimant.as_ref() };
                let digest = expected.map(|report| report.data.digest);
                if let Some(origin) = digest.and_then(|it| Some((states.get(&it)?.clone(), it))) {
                    host.prepare(&own.log, Some(origin)).await?;
                }
            }
            AdoptionStep::Wait(awaited) => {
                host.poll_peers(Polling::AddReported(&own));
                host.receive(None).await;
                host.report(AdoptionEvent::Waiting { own: &own, awaited });
            }
        }
    };
    let origin = digest.and_then(|digest| Some((states.remove(&digest)?, digest)));
    host.finish(&own.log, origin, is_source).await
}

/// Joins a cluster that has been adopted. Publishes no report, because a log that has not been
/// read must not count in an election.
async fn join_without_data<H: AdoptionHost>(host: &mut H, log: EtcdLog) -> Result<(), H::Error> {
    let mut own = AdoptionReport { log, pledge: host.pledged(), ..AdoptionReport::default() };
    loop {
        let step = responses(host).next_step(&own)?;
        match step {
            AdoptionStep::Join(_) => return host.finish(&own.log, None, false).await,
            AdoptionStep::Pledge(member) => {
                host.pledge(member).await?;
                own.pledge = Some(member);
            }
            _ => host.receive(None).await,
        }
    }
}

async fn receive_until<H: AdoptionHost>(host: &mut H, timeout: Duration, is_done: fn(&H) -> bool) {
    let deadline = host.now() + timeout;
    while !is_done(host) && host.now() < deadline {
        host.receive(Some(deadline)).await;
    }
}

fn responses(host: &impl AdoptionHost) -> Responses<'_> {
    Responses {
        peers: host.peers().collect(),
        has_pending_peer: host.has_pending_peer(),
        has_busy_peer: host.has_busy_peer(),
    }
}

/// Surveys etcd's log only if a peer reports an adopted cluster, because it adds to the downtime.
fn survey(host: &impl AdoptionHost) -> Option<EtcdLog> {
    if responses(host).has_adopted_cluster() { host.survey() } else { None }
}

fn report_of(host: &impl AdoptionHost, member: MemberId) -> Option<AdoptionReport> {
    host.peers().find_map(|peer| match peer {
        Peer::Waiting(report) if report.log.member == member => Some(report.clone()),
        _ => None,
    })
}

async fn summarize<H: AdoptionHost>(state: State, has_v2_data: bool) -> (DataSummary, State) {
    H::compute(move || (DataSummary::of(&state, has_v2_data), state)).await
}
