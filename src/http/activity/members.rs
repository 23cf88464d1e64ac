//! Collects each member's part of a report over the peer port, and serves this member's part.

use std::{sync::Arc, time::Duration};

use callboard_common::{
    activity::{ClientLoad, Unavailable},
    http1::HttpClient,
};
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::{
    names::{self, NAMES_PATH},
    peers::{self, PartError, TIMEOUT, failed},
    query,
};
use crate::{
    service::{
        ApiContext,
        jobs::JOBS,
        watchers::{
            lag::LagQuery,
            member_report::{self, MemberWatchers},
        },
    },
    storage::mvcc::Member,
    types::{ConnectionId, Revision},
};

/// The peer route for a member's clients.
pub const CLIENTS_PATH: &str = "/activity/clients";
/// The peer route for a member's watchers.
pub const WATCHERS_PATH: &str = "/activity/watchers";

/// How long a member waits to reach a revision before it reports its watchers as behind.
const REVISION_WAIT: Duration = Duration::from_millis(500);

/// The parts of the members that responded, and the members that did not.
pub struct Parts<T> {
    pub responses: Vec<(Member, T)>,
    pub unavailable: Vec<Unavailable>,
}

/// Requests `target` from the other members while `own` computes this member's part.
pub async fn collect<T: DeserializeOwned + Send + 'static>(
    api: &ApiContext,
    target: &str,
    own: impl Future<Output = Result<T, PartError>>,
) -> Parts<T> {
    let own_id = api.published.identity.member_id;
    let mut members = api.published.state.load().members().to_vec();
    // A member without a name has never served clients.
    members.retain(|member| !member.name.is_empty() || member.id == own_id);
    let (this, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|it| it.id == own_id);
    let client = HttpClient::new(Arc::clone(&api.peer_dialer), TIMEOUT);
    let fetches = others.iter().map(|member| peers::fetch(api, &client, member, target, TIMEOUT));
    let (own, fetched) = tokio::join!(own, join_all(fetches));
    let mut parts = Parts { responses: Vec::new(), unavailable: Vec::new() };
    for (member, part) in this.into_iter().zip([own]).chain(others.into_iter().zip(fetched)) {
        match part {
            Ok(part) => parts.responses.push((member, part)),
            Err(error) => {
                parts.unavailable.push(Unavailable::new(member.name, error.to_string()));
            }
        }
    }
    parts.responses.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    parts.unavailable.sort_by(|a, b| a.member.cmp(&b.member));
    parts
}

/// Handles another member's request for [`CLIENTS_PATH`], [`WATCHERS_PATH`] or [`NAMES_PATH`]. Returns the status
/// and the body, which is JSON on success and text otherwise.
pub async fn serve(
    api: &Arc<ApiContext>,
    path: &str,
    query: &str,
    headers: &HeaderMap,
) -> (StatusCode, Vec<u8>) {
    if !peers::is_from_member(api, headers) {
        let text = "denied: the member has another ID, cluster or root password than expected\n";
        return (StatusCode::FORBIDDEN, text.into());
    }
    let body = async {
        if path == CLIENTS_PATH {
            return encode(own_clients(api).await?).await;
        }
        if path == NAMES_PATH {
            return names::serve(api, query).await;
        }
        let (query, _) = query::watchers(query).map_err(failed)?;
        encode(own_watchers(api, query).await?).await
    };
    match body.await {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n").into()),
    }
}

/// Encodes a report on the blocking pool.
pub async fn encode(report: impl serde::Serialize + Send + 'static) -> Result<Vec<u8>, PartError> {
    let body =
        JOBS.report_scans.run(ConnectionId::MEMBER, move || serde_json::to_vec(&report)).await;
    body.map_err(|_| PartError::Stopped)?.map_err(failed)
}

/// Returns this member's clients.
pub async fn own_clients(api: &ApiContext) -> Result<Vec<ClientLoad>, PartError> {
    let table = Arc::clone(&api.monitoring.clients);
    JOBS.report_scans
        .run(ConnectionId::MEMBER, move || table.loads(Instant::now()))
        .await
        .map_err(|_| PartError::Stopped)
}

pub async fn own_watchers(api: &ApiContext, query: LagQuery) -> Result<MemberWatchers, PartError> {
    wait_for_revision(api, query.revision).await;
    let (table, published) = (Arc::clone(&api.monitoring.watchers), Arc::clone(&api.published));
    let remembered = Arc::clone(&api.monitoring.remembered_names);
    let report = move || {
        let (state, member) = (|| published.state.load_full(), published.identity.member_id);
        member_report::build(&table, state, member.0, &query).map(|mut report| {
            report.named.append(&mut remembered.own(&query.keys));
            report
        })
    };
    Ok(JOBS
        .report_scans
        .run(ConnectionId::MEMBER, report)
        .await
        .map_err(|_| PartError::Stopped)??)
}

/// Waits briefly until this member has applied `revision`.
pub async fn wait_for_revision(api: &ApiContext, revision: Revision) {
    let mut applied = api.published.revision.subscribe();
    let reached = async { applied.wait_for(|applied| *applied >= revision).await.is_ok() };
    _ = timeout(REVISION_WAIT, reached).await; // the report shows if it has not
}
