//! `GET /clients`, `GET /usage` and `GET /watchers`: which clients and keys cause the load, and
//! which watchers have been sent a change. See docs/monitoring-reference.md for the reference.
//!
//! [`query`] parses the parameters, [`members`] exchanges the members' parts of a report, and
//! [`combine`] merges them. [`names`] supplies the named watchers of members that do not respond.

use std::{sync::Arc, time::Duration};

use actix_web::{HttpRequest, http::StatusCode, web::ServiceConfig};
use bytes::Bytes;
use callboard_common::activity::WatchersReport;

use self::{peers::PartError, query::QueryError};
use super::{
    context::ConnectionContext,
    long_poll::LongPoll,
    response::{self, ApiResponse},
    rest::{HttpCaller, RestError},
    routing::get_only,
    v3::error::RpcError,
};
use crate::{
    clock::wall_clock,
    service::{
        access::Confirm, caller::RequestContext, jobs::JOBS, limits::LimitExceeded, load::usage,
        trials::open_trials, watchers::lag,
    },
};

mod combine;
pub(super) mod members;
pub(crate) mod names;
mod peers;
mod query;

/// How long the latest change may take to be sent before its watchers are listed as behind.
const SEND_TIME: Duration = Duration::from_millis(50);

/// The subject of a request.
#[derive(Clone, Copy, Debug)]
enum Report {
    Clients,
    Certificates,
    Usage,
    Watchers,
}

/// Why there is no report.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error(transparent)]
    Part(#[from] PartError),
    #[error("the request was rejected")]
    Rejected(RestError),
}

impl From<RpcError> for ReportError {
    fn from(error: RpcError) -> ReportError {
        ReportError::Rejected(error.into())
    }
}

pub fn routes(config: &mut ServiceConfig) {
    for (path, report) in [
        ("/clients", Report::Clients),
        ("/clients/certificates", Report::Certificates),
        ("/usage", Report::Usage),
        ("/watchers", Report::Watchers),
    ] {
        config.service(get_only(path, move |api, request, caller| {
            handle(api, request, caller, report)
        }));
    }
}

/// Handles a request for a report. With authentication enabled, it requires `root` or, for the
/// watchers of some keys, the permission to write all of them.
async fn handle(
    api: ConnectionContext,
    request: HttpRequest,
    mut caller: HttpCaller,
    report: Report,
) -> ApiResponse {
    let response = async {
        caller
            .authenticate(&api, LongPoll::start(None), true)
            .await
            .map_err(ReportError::Rejected)?;
        let authorize = || match (report, query::watchers(request.query_string())) {
            (Report::Watchers, Ok((query, _))) => {
                api.authorize_watcher_list(&caller.context, &query.keys)
            }
            _ => api.authorize_root(&caller.context),
        };
        api.confirm_denial(Confirm::Briefly, authorize).await.map_err(RpcError::from)?;
        respond(&api, &caller.context, report, request.query_string()).await
    };
    response.await.unwrap_or_else(|error| {
        let status = match &error {
            ReportError::Rejected(error) => return caller.error_response(error),
            ReportError::Query(_) => StatusCode::BAD_REQUEST,
            ReportError::Part(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        response::error_text(status, format!("{error}\n"))
    })
}

async fn respond(
    api: &ConnectionContext,
    caller: &RequestContext,
    report: Report,
    query: &str,
) -> Result<ApiResponse, ReportError> {
    let _permit = JOBS.reports.enter(api.connection()).await.map_err(RpcError::from)?;
    let mut body = match report {
        Report::Clients => clients(api, query).await?,
        Report::Certificates => certificates(api),
        Report::Usage => prefixes(api, query).await?,
        Report::Watchers => watchers(api, caller, query).await?,
    };
    body.push(b'\n');
    let body = track_response(api, body.into()).map_err(RpcError::from)?;
    Ok(response::json(StatusCode::OK, body))
}

/// Lists the users that have presented a certificate to this member.
fn certificates(api: &ConnectionContext) -> Vec<u8> {
    let port = api.monitoring.certificates.iter().find(|(of, _)| *of == "client");
    let logins = port.map_or_default(|(_, metrics)| metrics.connections.logins());
    serde_json::to_vec(&logins).expect("the logins are plain data")
}

/// Counts a body towards `--max-response-bytes`. A short report is sent even above the limit, since
/// it shows which client has exhausted that.
fn track_response(api: &ConnectionContext, body: Bytes) -> Result<Bytes, LimitExceeded> {
    let responses = &api.budgets.read_responses;
    if body.len() > 64 << 10 && !responses.has_room(api.connection(), body.len()) {
        return Err(LimitExceeded);
    }
    Ok(responses.track(api.connection(), body))
}

async fn clients(api: &ConnectionContext, query: &str) -> Result<Vec<u8>, ReportError> {
    let query = query::clients(query)?;
    let parts = members::collect(api, members::CLIENTS_PATH, members::own_clients(api)).await;
    let report =
        JOBS.report_scans.run(api.connection(), move || combine::clients(parts, &query)).await;
    Ok(members::encode(report.map_err(RpcError::from)?).await?)
}

/// All members have the same keys and history, so this one's state is enough.
async fn prefixes(api: &ConnectionContext, query: &str) -> Result<Vec<u8>, ReportError> {
    let (query, state) = (query::usage(query)?, api.published.state.load_full());
    if api.is_corrupt(&state) {
        return Err(RpcError::Corrupt.into());
    }
    let report = JOBS
        .report_scans
        .run(api.connection(), move || usage::report(&state, &query, wall_clock()))
        .await;
    Ok(members::encode(report.map_err(RpcError::from)?).await?)
}

async fn watchers(
    api: &ConnectionContext,
    caller: &RequestContext,
    query: &str,
) -> Result<Vec<u8>, ReportError> {
    let (mut query, requested) = query::watchers(query)?;
    members::wait_for_revision(api, query.revision).await;
    let state = api.published.state.load_full();
    let (current, keys, limit) = (state.revision, query.keys.clone(), query.limit);
    let wanted = requested.unwrap_or(current);
    let last_change = JOBS
        .report_scans
        .run(api.connection(), move || lag::last_change(&state, &keys, wanted))
        .await;
    query.revision = last_change.map_err(RpcError::from)?;
    if requested.is_none() {
        tokio::time::sleep(SEND_TIME).await;
    }
    let target = format!("{}?{}", members::WATCHERS_PATH, query::encode_watchers(&query));
    let (wait, keys) = (query.disconnected_within, query.keys.clone());
    let mut parts = members::collect(api, &target, members::own_watchers(api, query)).await;
    for request in parts.responses.iter_mut().flat_map(|(_, part)| &mut part.named) {
        request.protect_reason(|keys| api.authorize_read(caller, keys).is_ok());
    }
    let shared = Arc::clone(api);
    let combine = move || {
        let responded = parts.responses.iter().map(|(member, _)| member.id).collect();
        let missing = names::recall(&shared, &responded, &keys);
        let trials = open_trials(&shared.published.state.load(), &keys, wall_clock());
        WatchersReport {
            trials,
            ..combine::watchers(parts, missing, limit, requested.is_some(), wait)
        }
    };
    let report = JOBS.report_scans.run(api.connection(), combine).await;
    let mut report = report.map_err(RpcError::from)?;
    report.revision = wanted.min(current).0;
    Ok(members::encode(report).await?)
}
