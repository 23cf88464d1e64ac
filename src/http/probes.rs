//! Health checks for load balancers, service managers and monitoring (`/health`, `/livez` and
//! `/readyz`), and `/version`.

use std::{fmt::Write as _, sync::Arc};

use actix_http::StatusCode;

use super::{
    json,
    response::{self, ApiResponse},
};
use crate::{
    command::AlarmKind,
    http::response::RouteOutcome,
    published::Unavailable,
    service::{ApiContext, error::RequestError},
};

/// The etcd version that this server is compatible with. Clients use it to select their protocol.
pub const ETCD_VERSION: &str = "3.6.0";

/// The error that a corrupt member returns for reads.
const CORRUPT: &str = "etcdserver: corrupt cluster";

/// `GET /version`.
pub fn version() -> ApiResponse {
    response::json(StatusCode::OK, version_json())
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
pub fn health(api: &Arc<ApiContext>, query: &str) -> RouteOutcome {
    let availability = api.published.availability();
    if availability.is(Unavailable::Stopping) {
        return RouteOutcome::Now(health_response(api, Some("SERVER STOPPING")));
    }
    let state = api.published.state.load();
    let excluded = excluded(query);
    let raised = state.alarms().iter().map(|(_, kind)| alarm_name(*kind));
    if let Some(alarm) = raised.into_iter().find(|name| !excluded.iter().any(|not| not == name)) {
        return RouteOutcome::Now(health_response(api, Some(&format!("ALARM {alarm}"))));
    }
    if availability.is(Unavailable::Corrupt) {
        let reason = format!("RANGE ERROR:{CORRUPT}");
        return RouteOutcome::Now(health_response(api, Some(&reason)));
    }
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    if parameters.find(|(name, _)| name == "serializable").is_some_and(|(_, value)| value == "true")
    {
        return RouteOutcome::Now(health_response(api, None));
    }
    if let Some((_, text)) = UNHEALTHY.iter().find(|(reason, _)| availability.is(*reason)) {
        return RouteOutcome::Now(health_response(api, Some(text)));
    }
    let api = Arc::clone(api);
    RouteOutcome::later(async move {
        let reason = api.read_index().await.err().map(|error| format!("RANGE ERROR:{error}"));
        health_response(&api, reason.as_deref())
    })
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
pub enum Check {
    /// No member has a CORRUPT alarm. As in etcd, any such alarm fails this check on all members,
    /// because they all reject v3 writes.
    DataCorruption,
    /// The member can read its own state.
    SerializableRead,
    /// The member can read the latest committed state, and its own data is not corrupt.
    LinearizableRead,
    /// The member is not a learner.
    NonLearner,
    /// The member is not shutting down.
    NotDraining,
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
            Check::NotDraining => "not_draining",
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
                let is_learner = own.is_some_and(|member| member.learner);
                is_learner.then(|| "this member is a learner".to_owned())
            }
            Check::LinearizableRead if availability.is(Unavailable::Corrupt) => {
                Some(CORRUPT.to_owned())
            }
            Check::LinearizableRead => api.read_index().await.err().map(|e| e.to_string()),
            Check::Disk => availability
                .is(Unavailable::DiskUnwritable)
                .then(|| RequestError::Unwritable.to_string()),
            Check::NotDraining => {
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
    Check::NotDraining,
    Check::Disk,
    Check::Replication,
];

/// Returns the checks for a path: all checks of `/livez` or `/readyz`, or a single one such as
/// `/readyz/non_learner`.
pub fn checks_at(path: &[u8]) -> Option<&'static [Check]> {
    let (all, rest) = if let Some(rest) = path.strip_prefix(b"/livez") {
        (LIVEZ, rest)
    } else {
        (READYZ, path.strip_prefix(b"/readyz")?)
    };
    if rest.is_empty() {
        return Some(all);
    }
    let name = rest.strip_prefix(b"/")?;
    let at = all.iter().position(|check| check.name().as_bytes() == name)?;
    Some(&all[at..=at])
}

/// Runs the checks not excluded by the query. The response lists them if any fails or if `verbose`
/// is set.
pub fn checks(api: &Arc<ApiContext>, checks: &'static [Check], query: &str) -> RouteOutcome {
    let (verbose, excluded) = parse_query(query);
    let api = Arc::clone(api);
    RouteOutcome::later(async move {
        let mut lines = String::new();
        let mut failed = false;
        for check in checks.iter().filter(|check| !excluded.iter().any(|name| name == check.name()))
        {
            match check.failure(&api).await {
                // These are not listed, because etcd has no such checks.
                None if matches!(check, Check::NotDraining | Check::Disk | Check::Replication) => {}
                None => _ = writeln!(lines, "[+]{} ok", check.name()),
                Some(reason) => {
                    failed = true;
                    _ = writeln!(lines, "[-]{} failed: {reason}", check.name());
                }
            }
        }
        if failed {
            lines.push('\n'); // as in etcd, where `http.Error` adds another line break
            return response::error_text(StatusCode::SERVICE_UNAVAILABLE, lines);
        }
        if !verbose {
            lines.clear();
        }
        lines.push_str("ok\n");
        response::error_text(StatusCode::OK, lines)
    })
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
    fn paths_of_checks() {
        assert_eq!(checks_at(b"/livez"), Some(LIVEZ));
        assert_eq!(checks_at(b"/readyz"), Some(READYZ));
        assert_eq!(checks_at(b"/readyz/non_learner"), Some(&[Check::NonLearner][..]));
        for path in [&b"/livez/non_learner"[..], b"/readyz/", b"/readyzz", b"/ready", b"/livez/x"] {
            assert_eq!(checks_at(path), None, "{path:?}");
        }
    }

    #[test]
    fn query_parameters() {
        assert_eq!(parse_query(""), (false, vec![]));
        assert_eq!(
            parse_query("verbose&exclude=a&exclude=non%5Flearner"),
            (true, vec!["a".to_owned(), "non_learner".to_owned()]),
        );
    }
}
