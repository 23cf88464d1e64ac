//! Tells the other members which named watchers this one has, and follows theirs by long polls. They
//! then know whom a deployment must wait for if this member stops responding.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use callboard_common::http1::HttpClient;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{sleep, timeout},
};

use super::peers::{self, PartError};
use crate::{
    command::KeyRange,
    service::{
        ApiContext,
        watchers::{named::NamedRequest, remembered::NameList},
    },
    storage::mvcc::Member,
    types::MemberId,
};

/// The peer route for a member's names. The parameter `after` is the version that the peer has.
pub const NAMES_PATH: &str = "/activity/names";

/// How long a member holds a request if its names do not change.
const POLL_TIME: Duration = Duration::from_secs(10);
/// The shortest pause between two requests, and the pause for each name.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_PER_NAME: Duration = Duration::from_micros(200);
/// How often to check whether a member has started for the first time.
const UNSTARTED_DELAY: Duration = Duration::from_millis(200);
/// The pause after a failure, and between two checks of the membership.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns this member's names as JSON, once they differ from those that the peer has.
pub async fn serve(api: &Arc<ApiContext>, query: &str) -> Result<Vec<u8>, PartError> {
    let known = query.strip_prefix("after=").and_then(|version| version.parse().ok());
    let mut changes = api.monitoring.watchers.name_changes();
    tokio::select! {
        _ = timeout(POLL_TIME, changes.wait_for(|version| Some(*version) != known)) => {}
        () = api.shutdown.triggered() => {}
    }
    let shared = Arc::clone(api);
    let encode = move || {
        serde_json::to_vec(&shared.monitoring.remembered_names.list(&shared.monitoring.watchers))
    };
    let body = spawn_blocking(encode).await.map_err(|_| PartError::Stopped)?;
    // A member that stops closes the requests of watchers that are still running.
    if api.shutdown.is_triggered() { Err(PartError::Stopped) } else { body.map_err(peers::failed) }
}

/// Follows the names of all other members, until this one stops.
pub async fn follow_peers(api: Arc<ApiContext>) {
    let mut tasks = BTreeMap::<MemberId, JoinHandle<()>>::new();
    loop {
        let members = api.published.state.load().members().to_vec();
        tasks.retain(|_, task| !task.is_finished());
        for Member { id, .. } in members {
            if id != api.published.identity.member_id {
                tasks.entry(id).or_insert_with(|| actix::spawn(follow(Arc::clone(&api), id)));
            }
        }
        api.monitoring.remembered_names.expire();
        sleep(RETRY_DELAY).await;
    }
}

/// Follows the names of one member, until it is removed.
async fn follow(api: Arc<ApiContext>, id: MemberId) {
    let (names, mut known) = (&api.monitoring.remembered_names, None);
    let client = HttpClient::new(Arc::clone(&api.peer_dialer), peers::TIMEOUT);
    let find = || api.published.state.load().membership().member(id).cloned();
    while let Some(member) = find() {
        // A member without a name has never served clients.
        if member.name.is_empty() {
            sleep(UNSTARTED_DELAY).await;
            continue;
        }
        let after = known.take().map_or_default(|version| format!("?after={version}"));
        let (target, limit) = (format!("{NAMES_PATH}{after}"), POLL_TIME + peers::TIMEOUT);
        let mut pause = RETRY_DELAY;
        if let Ok(list) = peers::fetch::<NameList>(&api, &client, &member, &target, limit).await {
            known = Some(list.version);
            pause = PAUSE + PAUSE_PER_NAME * list.count() as u32;
            names.set_peer(id, list);
        }
        sleep(pause).await;
    }
}

/// What this member knows about the named watchers of the members that have not sent their part of a
/// report.
#[derive(Debug, Default)]
pub struct MissingNames {
    pub requests: Vec<NamedRequest>,
    /// The members that may have other watchers.
    pub unknown_members: Vec<String>,
}

/// Recalls the watchers of `keys` on all other members than those that have `responded`.
pub fn recall(api: &ApiContext, responded: &BTreeSet<MemberId>, keys: &KeyRange) -> MissingNames {
    let (state, names) = (api.published.state.load(), &api.monitoring.remembered_names);
    let started = state.members().iter().filter(|member| !member.name.is_empty());
    let members: BTreeSet<_> = started.map(|member| member.id).chain(names.members()).collect();
    // A member that is cut off cannot tell whether the others are still serving.
    let is_cut_off = api.published.raft.leader().is_none();
    let mut missing = MissingNames::default();
    for &id in members.difference(responded) {
        let member = state.membership().member(id);
        let name = member.map_or_else(|| format!("{id:x}"), |member| member.name.clone());
        let is_own = id == api.published.identity.member_id;
        match names.of_peer(id, keys).filter(|_| !is_cut_off && !is_own) {
            Some(mut requests) => {
                for request in &mut requests {
                    request.watcher.member.clone_from(&name);
                }
                missing.requests.append(&mut requests);
            }
            None => missing.unknown_members.extend(member.map(|_| name)),
        }
    }
    missing
}
