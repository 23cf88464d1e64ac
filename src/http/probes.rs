//! Health checks for load balancers, service managers and monitoring (`/health`, `/livez` and
//! `/readyz`), and `/version`. Every listener serves them, also during shutdown.

use std::fmt::Write as _;

use actix_web::{
    HttpRequest,
    http::StatusCode,
    web::{self, ServiceConfig},
};

use super::{
    json,
    response::{self, ApiResponse},
    routing::{Api, get_only},
    v2::headers::set_cluster_id,
};
use crate::{
    command::AlarmKind,
    freshness::RequestKind,
    published::Unavailable,
    service::{ApiContext, error::RequestError},
    storage::mvcc::Member,
};

/// The etcd version that this server is compatible with. Clients use it to select their protocol.
pub const ETCD_VERSION: &str = "3.6.0";

/// The error that a corrupt member returns for reads.
const CORRUPT: &str = "etcdserver: corrupt cluster";

/// The name of the resources that are served during shutdown, and are not audited.
pub const PROBE: &str = "probe";

pub fn routes(config: &mut ServiceConfig) {
    let version = async || response::json(StatusCode::OK, version_json());
    config.service(get_only("/version", version).name(PROBE));
    config.service(get_only("/health", health).name(PROBE));
    for (path, all) in [("/livez", LIVEZ), ("/readyz", READYZ)] {
        let resource = |path: &str, checks| {
            get_only(path, move |api, request| run_checks(api, request, checks)).name(PROBE)
        };
        let single = all.chunks(1).map(|one| resource(&format!("/{}", one[0].name()), one));
        config.service(
            web::scope(path).service(resource("", all)).service(single.collect::<Vec<_>>()),
        );
    }
}

/// Whether a request, which need not have been routed yet, is for a resource named [`PROBE`].
pub fn is_probe(request: &HttpRequest) -> bool {
    request.resource_map().match_name(request.match_info().as_str()) == Some(PROBE)
}

/// The body of `/version`, also used by the peer port.
pub fn version_json() -> String {
    format!(
        r#"{{"etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_VERSION}","storage":"{ETCD_VERSION}","callboard":"{}"}}"#,
        env!("CARGO_PKG_VERSION"),
    )
}

/// The reasons that fail `/health` unless it is serializable, each with its text there.
const UNHEALTHY: [(Unavailable, &str); 5] = [
    (Unavailable::DiskUnwritable, "DISK UNWRITABLE"),
    (Unavailable::ReplacingVoter, "LEARNER REPLACING A VOTER"),
    (Unavailable::NoLeader, "RAFT NO LEADER"),
    (Unavailable::ContradictsLeader, "RAFT LOG CONTRADICTS LEADER"),
    (Unavailable::CannotCommit, "RAFT CANNOT COMMIT"),
];

/// `GET /health`: healthy if no alarm is active (except excluded ones), nothing in `UNHEALTHY`
/// applies, and a linearizable read succeeds. With `serializable=true` only alarms are checked. A
/// corrupt member serves no reads, so it is unhealthy even if its alarm is excluded.
async fn health(api: Api, request: HttpRequest) -> ApiResponse {
    health_response(&api, unhealthy_reason(&api, request.query_string()).await.as_deref())
}

async fn unhealthy_reason(api: &ApiContext, query: &str) -> Option<String> {
    let availability = api.published.availability();
    if availability.is(Unavailable::Stopping) {
        return Some("SERVER STOPPING".to_owned());
    }
    let state = api.published.state.load();
    let excluded = excluded(query);
    let raised = state.alarms().iter().map(|(_, kind)| alarm_name(*kind));
    if let Some(alarm) = raised.into_iter().find(|name| !excluded.iter().any(|not| not == name)) {
        return Some(format!("ALARM {alarm}"));
    }
    if availability.is(Unavailable::Corrupt) {
        return Some(format!("RANGE ERROR:{CORRUPT}"));
    }
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    if parameters.find(|(name, _)| name == "serializable").is_some_and(|(_, value)| value == "true")
    {
        return None;
    }
    if let Some((_, text)) = UNHEALTHY.iter().find(|(reason, _)| availability.is(*reason)) {
        return Some((*text).to_owned());
    }
    drop(state); // it keeps old versions alive
    api.read_index().await.err().map(|error| format!("RANGE ERROR:{error}"))
}

fn health_response(api: &ApiContext, reason: Option<&str>) -> ApiResponse {
    let counter = match reason {
        None => &api.monitoring.metrics.health_success,
        Some(_) => &api.monitoring.metrics.health_failures,
    };
    counter.inc();
    let mut body = Vec::with_capacity(64);
    let health = if reason.is_none() { "true" } else { "false" };
    body.extend_from_slice(format!(r#"{{"health":"{health}","reason":"#).as_bytes());
    json::push_string(&mut body, reason.unwrap_or("").as_bytes());
    body.push(b'}');
    if reason.is_none() {
        return response::text(StatusCode::OK, body);
    }
    body.push(b'\n');
    response::error_text(StatusCode::SERVICE_UNAVAILABLE, body)
}

/// Returns etcd's name for an alarm.
pub fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

/// A single check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// No member has a CORRUPT alarm. As in etcd, any such alarm fails this check on all members,
    /// because they all reject v3 writes.
    DataCorruption,
    /// The member can read its own state.
    SerializableRead,
    /// The member can read the latest committed state, and its own data is not corrupt.
    LinearizableRead,
    /// The member is a voter or a replica.
    NonLearner,
    /// The member is not shutting down.
    NotStopping,
    /// The member can write to its disk, or is the only voter.
    Disk,
    /// The member is not a leader that cannot commit, and its log agrees with the leader's.
    Replication,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::NotStopping => "not_draining",
            Check::Disk => "disk",
            Check::Replication => "replication",
        }
    }

    /// Runs the check. Returns the reason if it fails. `SerializableRead` always succeeds if the
    /// server responds.
    async fn failure(self, api: &ApiContext) -> Option<String> {
        let availability = api.published.availability();
        match self {
            Check::SerializableRead => None,
            Check::DataCorruption => {
                let state = api.published.state.load();
                let raised = state.alarms().iter().any(|(_, kind)| *kind == AlarmKind::Corrupt);
                raised.then(|| format!("alarm activated: {}", alarm_name(AlarmKind::Corrupt)))
            }
            Check::NonLearner => {
                let state = api.published.state.load();
                let own = state.membership().member(api.published.identity.member_id);
                let is_learner = own.is_some_and(Member::is_ordinary_learner);
                is_learner.then(|| "this member is a learner".to_owned())
            }
            Check::LinearizableRead if availability.is(Unavailable::Corrupt) => {
                Some(CORRUPT.to_owned())
            }
            // A member that is cut off says so immediately, unlike one that is frozen.
            Check::LinearizableRead => tokio::select! {
                biased;
                result = api.read_index() => result.err().map(|error| error.to_string()),
                () = api.gives_up(RequestKind::FailFast) => Some(RequestError::NoLeader.to_string()),
            },
            Check::Disk => availability
                .is(Unavailable::DiskUnwritable)
                .then(|| RequestError::Unwritable.to_string()),
            Check::NotStopping => {
                availability.is(Unavailable::Stopping).then(|| "server is shutting down".to_owned())
            }
            Check::Replication => availability
                .first_of(&[Unavailable::ContradictsLeader, Unavailable::CannotCommit])
                .map(|reason| format!("{reason}. {}", reason.next_step())),
        }
    }
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
    Check::NotStopping,
    Check::Disk,
    Check::Replication,
];

/// Runs the checks not excluded by the query. The response lists them if any fails or if `verbose`
/// is set.
async fn run_checks(api: Api, request: HttpRequest, checks: &[Check]) -> ApiResponse {
    let (verbose, excluded) = parse_query(request.query_string());
    let mut lines = String::new();
    let mut failed = false;
    for check in checks.iter().filter(|check| !excluded.iter().any(|name| name == check.name())) {
        match check.failure(&api).await {
            // These are not listed, because etcd has no such checks.
            None if matches!(check, Check::NotStopping | Check::Disk | Check::Replication) => {}
            None => _ = writeln!(lines, "[+]{} ok", check.name()),
            Some(reason) => {
                failed = true;
                _ = writeln!(lines, "[-]{} failed: {reason}", check.name());
            }
        }
    }
    if failed {
        lines.push('\n'); // as in etcd, where `http.Error` adds another line break
    } else if verbose {
        lines.push_str("ok\n");
    } else {
        "ok\n".clone_into(&mut lines);
    }
    let status = if failed { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let mut response = response::error_text(status, lines);
    set_cluster_id(&mut response, &api); // a proxy uses only the members of one cluster
    response
}

/// Parses the `verbose` and `exclude` parameters.
fn parse_query(query: &str) -> (bool, Vec<String>) {
    let verbose = form_urlencoded::parse(query.as_bytes()).any(|(name, _)| name == "verbose");
    (verbose, excluded(query))
}

fn excluded(query: &str) -> Vec<String> {
    let parameters = form_urlencoded::parse(query.as_bytes());
    parameters.filter(|(name, _)| name == "exclude").map(|(_, value)| value.into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters() {
        assert_eq!(parse_query(""), (false, vec![]));
        assert_eq!(
            parse_query("verbose&exclude=a&exclude=non%5Flearner"),
            (true, vec!["a".to_owned(), "non_learner".to_owned()]),
        );
    }

    /// A client cannot list all checks, because some appear only when they fail.
    #[test]
    fn openapi_lists_every_check() {
        for checks in [LIVEZ, READYZ] {
            let names: Vec<&str> = checks.iter().map(|check| check.name()).collect();
            let expected = format!("enum: [{}]", names.join(", "));
            assert!(include_str!("../../docs/openapi.yaml").contains(&expected), "{expected}");
        }
    }
}
