//! Membership changes for the v2 and v3 APIs. Unsafe or invalid changes are rejected before they
//! are proposed. Each API supplies its own error messages.

pub(crate) mod rejoin_log;

use std::{fmt::Display, sync::atomic::Ordering, time::Duration};

use callboard_common::replica::replica_id;

use crate::{
    clock::{steady_clock, wall_clock},
    command::{Command, MemberChange},
    identity,
    service::{
        ApiContext,
        error::{RequestError, TimeoutCause},
    },
    storage::{
        apply::Applied,
        mvcc::{
            MemberError,
            reconfig::{ClusterHealth, PeerHealth, ReconfigError},
        },
    },
    types::MemberId,
};

/// How long a member must have been reachable to count as healthy.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

/// The reason why a membership change failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum MemberChangeError<E: Display> {
    /// The caller is no longer authorized.
    #[error("{0}")]
    Denied(E),
    /// The change is not valid.
    #[error("{0}")]
    Invalid(MemberError),
    /// The member to promote is a replica.
    #[error("a replica is never promoted")]
    Replica,
    /// The cluster could lose its quorum.
    #[error("{0}")]
    Unsafe(ReconfigError),
    /// The proposal was not committed, or its outcome is unknown.
    #[error(transparent)]
    Failed(RequestError),
}

impl<E: Display> From<RequestError> for MemberChangeError<E> {
    fn from(error: RequestError) -> MemberChangeError<E> {
        MemberChangeError::Failed(error)
    }
}

/// Applies a membership change. `authorize` checks the caller immediately before the proposal,
/// because membership changes are not authorized again when they are applied.
pub async fn change<E: Display>(
    api: &ApiContext,
    change: MemberChange,
    authorize: impl AsyncFnOnce() -> Result<(), E>,
) -> Result<(), MemberChangeError<E>> {
    let outcome = try_change(api, &change, authorize).await;
    if let Err(why) = &outcome {
        tracing::warn!(%why, ?change, "membership change failed");
        if matches!(change, MemberChange::Promote { .. }) {
            api.monitoring.metrics.promotions_rejected.with_label_values(&[&why.to_string()]).inc();
        }
    }
    outcome
}

async fn try_change<E: Display>(
    api: &ApiContext,
    change: &MemberChange,
    authorize: impl AsyncFnOnce() -> Result<(), E>,
) -> Result<(), MemberChangeError<E>> {
    check_safety(api, change)?;
    check_validity(api, change).await?;
    authorize().await.map_err(MemberChangeError::Denied)?;
    let own = api.published.identity.member_id;
    let removes_itself = matches!(change, MemberChange::Remove { id } if *id == own);
    // The others may disconnect this member before it learns that its removal is committed.
    let is_removed = async {
        api.shutdown.triggered().await;
        api.published.obstacles.is_removed.load(Ordering::Acquire)
    };
    let change = match learners_max(api, change) {
        Some(max) => change.clone().with_learners_max(max as u64),
        None => change.clone(),
    };
    let applied = tokio::select! {
        applied = api.propose(Command::Members(change)) => applied?,
        true = is_removed, if removes_itself => return Ok(()),
    };
    match applied {
        // The caller may switch this member off next. If it has been elected with its removal in its
        // log, it announces the commit only after a sync, and then shuts down.
        Applied::Members(Ok(())) if removes_itself => {
            let announced =
                tokio::time::timeout(api.settings.request_timeout, api.shutdown.triggered());
            announced.await.map_err(|_| RequestError::TimedOut(TimeoutCause::Unknown).into())
        }
        Applied::Members(result) => result.map_err(MemberChangeError::Invalid),
        other => unreachable!("a change of members was applied as {other:?}"),
    }
}

/// The role of a member that is added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewRole {
    Voter,
    Learner,
    Replica,
}

impl NewRole {
    /// Returns the role that etcd's APIs select with `isLearner`.
    pub fn of_etcd(is_learner: bool) -> NewRole {
        if is_learner { NewRole::Learner } else { NewRole::Voter }
    }
}

/// Creates a change that adds a member with a new, unique ID.
pub fn addition(api: &ApiContext, peer_urls: Vec<String>, role: NewRole) -> MemberChange {
    let (state, seconds) = (api.published.state.load(), wall_clock().0 / 1_000_000_000);
    // A member with these URLs may have been added and removed in this second.
    let ids = (seconds..u64::MAX).map(|seconds| identity::added_member_id(&peer_urls, seconds));
    let mut ids =
        ids.map(|id| if role == NewRole::Replica { MemberId(replica_id(id.0)) } else { id });
    let id = ids.find(|id| !state.membership().removed().contains(id)).expect("few IDs are used");
    MemberChange::Add { id, peer_urls, learner: role != NewRole::Voter, learners_max: None }
}

/// Returns the limit on learners if `change` adds an ordinary one. The replicas come on top of
/// `max-learners`, because every release counts them as learners when it applies the change.
fn learners_max(api: &ApiContext, change: &MemberChange) -> Option<usize> {
    let MemberChange::Add { id, learner: true, .. } = change else { return None };
    let state = api.published.state.load();
    let replicas = state.membership().replicas().count();
    (!state.membership().is_replica(*id))
        .then(|| api.settings.max_learners.saturating_add(replicas))
}

/// Rejects unsafe changes based on this member's current view, as etcd does.
fn check_safety<E: Display>(
    api: &ApiContext,
    change: &MemberChange,
) -> Result<(), MemberChangeError<E>> {
    let state = api.published.state.load();
    let membership = state.membership();
    if api.settings.strict_reconfig_check {
        let (own, peers) = (api.published.identity.member_id, api.published.peers.load());
        let steady_since = steady_clock().0.saturating_sub(HEALTHY_AFTER.as_nanos() as u64);
        let health_of = |id| match peers.get(&id).and_then(|peer| peer.active_since()) {
            None => PeerHealth::Unreachable,
            Some(since) if since < steady_since => PeerHealth::Healthy,
            Some(_) => PeerHealth::RecentlyReachable,
        };
        let cluster = ClusterHealth { membership, own, peer_health: health_of };
        let safe = match change {
            MemberChange::Add { id, learner: true, .. } if membership.is_replica(*id) => Ok(()),
            MemberChange::Add { learner, .. } => cluster.may_add(*learner),
            MemberChange::Remove { id } => cluster.may_remove(*id),
            MemberChange::Promote { .. } => cluster.may_promote(),
            MemberChange::Update { .. } => Ok(()),
        };
        safe.map_err(MemberChangeError::Unsafe)?;
    }
    match change {
        MemberChange::Promote { id } if membership.replicas().any(|it| it == *id) => {
            Err(MemberChangeError::Replica)
        }
        _ if learners_max(api, change).is_some_and(|max| membership.learners().count() >= max) => {
            Err(MemberChangeError::Invalid(MemberError::TooManyLearners))
        }
        _ => Ok(()),
    }
}

/// Rejects a change that would be invalid when applied, which keeps it out of the log. This member
/// may be lagging, so it rechecks after a read index.
async fn check_validity<E: Display>(
    api: &ApiContext,
    change: &MemberChange,
) -> Result<(), MemberChangeError<E>> {
    let check = || api.published.state.load().membership().check(change);
    if check().is_err() {
        api.read_index().await?;
    }
    check().map_err(MemberChangeError::Invalid)
}

/// Why a member's peer URLs are invalid. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum PeerUrlError {
    /// The list is empty.
    #[error("no valid URLs given")]
    Empty,
    /// The scheme is not supported.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// The port is missing.
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoPort(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
}

/// Normalizes a new member's peer URLs: trims them, lowercases the schemes and sorts them.
pub fn peer_urls(given: &[String]) -> Result<Vec<String>, PeerUrlError> {
    if given.is_empty() {
        return Err(PeerUrlError::Empty);
    }
    let mut urls = Vec::with_capacity(given.len());
    for url in given {
        let mut url = url.trim().to_owned();
        if let Some(end) = url.find("://") {
            url[..end].make_ascii_lowercase();
        }
        check_url(&url)?;
        urls.push(url);
    }
    urls.sort_unstable();
    Ok(urls)
}

fn check_url(url: &str) -> Result<(), PeerUrlError> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    match scheme {
        "http" | "https" => {}
        "unix" | "unixs" => return Ok(()),
        _ => return Err(PeerUrlError::Scheme(url.to_owned())),
    }
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let host = rest[..end].rsplit('@').next().unwrap_or_default();
    let port_start = host.rfind(':').filter(|&at| !host[at..].contains(']'));
    if port_start.is_none() {
        return Err(PeerUrlError::NoPort(url.to_owned()));
    }
    if rest[end..].starts_with('/') {
        return Err(PeerUrlError::Path(url.to_owned()));
    }
    Ok(())
}
