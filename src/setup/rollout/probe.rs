//! Looks for faults from the workstation, as a new client of the cluster.

use std::{
    thread,
    time::{Duration, Instant},
};

use callboard_client::{
    error::CommandError,
    rpc::api::{
        callboardpb::GetClusterVersionRequest,
        etcdserverpb::{
            AlarmMember, AlarmRequest, AlarmType, Compare, MemberListRequest, MoveLeaderRequest,
            PutRequest, RequestOp, TxnRequest,
            alarm_request::AlarmAction,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
    },
    settings::Environment,
};
use callboard_common::{
    cluster::{Metrics, VersionRaise},
    metric_names,
};

use super::procedure::Faults;
use crate::{
    setup::{
        connection::{Connection, fetch_from_each},
        console::{explained, listed},
        directory::{ClusterDir, Fault},
        running_cluster::RunningCluster,
    },
    storage::mvcc::auth::ROOT,
    types::Version,
};

/// The problems that stop the backup. The others can appear while the members' options differ.
const BACKUP_FAILURES: [&str; 6] =
    ["destination", "upload", "full_backup", "verification", "unrelated", "key_file"];

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Fails unless a member serves a linearizable request on a new connection.
pub(super) fn check_access(dir: &ClusterDir, urls: &[String]) -> Result<(), CommandError> {
    let request = MemberListRequest { linearizable: true };
    let response = Connection::new(dir, ROOT, urls)?.call(request);
    response.map(drop).map_err(|error| {
        let urls = listed(urls);
        CommandError::failure(format!(
            "the member runs, but no longer serves this machine at {urls}: {error}"
        ))
    })
}

/// Like [`check_access`], without repeating the request.
pub(super) fn check_access_once(dir: &ClusterDir, urls: &[String]) -> Result<(), CommandError> {
    Connection::new(dir, ROOT, urls)?.call_once(MemberListRequest { linearizable: true })?;
    Ok(())
}

/// Returns the faults that a write through one of `endpoints` meets, and the alarms.
pub(super) fn find_write_faults(dir: &ClusterDir, endpoints: &[String]) -> Faults {
    let mut faults = Faults::new();
    let written =
        Connection::new(dir, ROOT, endpoints).and_then(|root| Ok(root.call(empty_write())?));
    if let Err(error) = written {
        faults.insert(
            Fault::NoWrites,
            format!("the cluster does not accept writes: {}", error.message),
        );
    }
    match alarms(dir, endpoints) {
        Ok(alarms) => faults.extend(alarms.iter().map(|alarm| {
            let is_space = alarm.alarm() == AlarmType::Nospace;
            let fault = if is_space { Fault::NoSpaceAlarm } else { Fault::CorruptAlarm };
            (fault, format!("the alarm {} is active", alarm.alarm().as_str_name()))
        })),
        Err(error) => _ = faults.entry(Fault::NoWrites).or_insert(explained(error)),
    }
    faults
}

/// Returns a transaction that passes the quota and is committed like any write. Its condition never
/// holds, so it writes no key and makes no revision.
fn empty_write() -> TxnRequest {
    let key = bytes::Bytes::from_static(b"callboard setup");
    let never = Compare {
        key: key.clone(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let put = Request::RequestPut(PutRequest { key, ..PutRequest::default() });
    TxnRequest {
        compare: vec![never],
        success: vec![RequestOp { request: Some(put) }],
        failure: Vec::new(),
    }
}

pub(super) fn alarms(
    dir: &ClusterDir,
    endpoints: &[String],
) -> Result<Vec<AlarmMember>, CommandError> {
    Ok(Connection::new(dir, ROOT, endpoints)?.call(AlarmRequest::default())?.alarms)
}

/// Clears a member's `NOSPACE` alarm. If space is still short, the next write raises it again.
pub(super) fn disarm(
    dir: &ClusterDir,
    endpoints: &[String],
    member_id: u64,
) -> Result<(), CommandError> {
    let request = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id,
        alarm: AlarmType::Nospace.into(),
    };
    Connection::new(dir, ROOT, endpoints)?.call(request)?;
    Ok(())
}

/// Returns the metrics of those `endpoints` that serve them.
pub(super) fn read_metrics(dir: &ClusterDir, endpoints: &[String]) -> Vec<(String, Metrics)> {
    let pages = fetch_from_each(dir, endpoints, "/metrics");
    endpoints
        .iter()
        .zip(pages)
        .filter_map(|(url, page)| Some((url.clone(), Metrics::parse(&page.ok()?))))
        .collect()
}

/// Returns the highest cluster version that a member reports, as the first release that has it.
pub(super) fn cluster_version(dir: &ClusterDir, environment: &Environment) -> Option<Version> {
    let endpoints = dir.endpoints(environment);
    // The metrics need no quorum, but the members may not serve them to this machine.
    let metrics = read_metrics(dir, &endpoints);
    let shown =
        metrics.iter().filter_map(|(_, it)| it.info(metric_names::CLUSTER_VERSION_INFO, "version"));
    let connection = Connection::new(dir, ROOT, &endpoints).ok().filter(|_| metrics.is_empty());
    let response = connection.and_then(|it| it.call_once(GetClusterVersionRequest {}).ok());
    let reported = shown.chain(response.as_ref().map(|it| it.version.as_str()));
    reported.filter_map(|version| Version::parse(&format!("{version}.0"))).max()
}

/// Returns the raise to the version that all `endpoints` support, unless the cluster is at it.
pub(super) fn available_raise(dir: &ClusterDir, endpoints: &[String]) -> Option<VersionRaise> {
    let all = read_metrics(dir, endpoints);
    let (_, first) = all.first()?;
    let current = first.info(metric_names::CLUSTER_VERSION_INFO, "version")?;
    let latest = first.info(metric_names::CLUSTER_VERSION_INFO, "latest")?;
    let is_behind = |(_, metrics): &(String, Metrics)| {
        metrics.info(metric_names::CLUSTER_VERSION_INFO, "latest") == Some(latest)
            && metrics.info(metric_names::CLUSTER_VERSION_INFO, "version") != Some(latest)
    };
    all.iter()
        .all(is_behind)
        .then(|| VersionRaise { from: current.to_owned(), to: latest.to_owned() })
}

/// Describes a failure of the backup that a voter among `endpoints` reports.
pub(super) fn find_backup_failure(dir: &ClusterDir, endpoints: &[String]) -> Option<String> {
    backup_failure_in(&read_metrics(dir, endpoints))
}

fn backup_failure_in(all: &[(String, Metrics)]) -> Option<String> {
    let mut voters = all
        .iter()
        .filter(|(_, metrics)| metrics.value(metric_names::ETCD_SERVER_IS_LEARNER) != Some(1.0));
    voters.find_map(|(url, metrics)| {
        let mut problems = metrics.by_label(metric_names::BACKUP_PROBLEM, "reason");
        let (reason, _) =
            problems.find(|(reason, value)| *value > 0.0 && BACKUP_FAILURES.contains(reason))?;
        Some(format!("the backup is failing at {url} ({reason}); that member's log has the cause"))
    })
}

/// Returns whether the member at `urls` has a backup destination. `None` if it does not serve its
/// metrics to this machine.
pub(super) fn has_backup(dir: &ClusterDir, urls: &[String]) -> Option<bool> {
    let (_, metrics) = read_metrics(dir, urls).pop()?;
    Some(metrics.value(metric_names::BACKUP_ENABLED) == Some(1.0))
}

/// Makes a restarted member the leader. Fails unless it then stores a file. Without `needs_upload`,
/// it is enough that the member can continue the backup.
#[allow(clippy::disallowed_methods, reason = "the metrics report no events")]
pub(super) fn await_backup(
    dir: &ClusterDir,
    cluster: &RunningCluster,
    member_id: u64,
    urls: &[String],
    wait: Duration,
    needs_upload: bool,
) -> Result<(), CommandError> {
    let (started, mut polls_since_upload) = (Instant::now(), 0);
    loop {
        let own = read_metrics(dir, urls);
        let is_positive = |name| own.iter().any(|(_, it)| it.value(name) > Some(0.0));
        if let Some(failure) = backup_failure_in(&own) {
            return Err(CommandError::failure(failure));
        }
        // A failed upload counts too, so its error gets time to appear. Waiting for the
        // verification of a full backup could take minutes.
        polls_since_upload += u32::from(is_positive(metric_names::BACKUP_BYTES_TOTAL));
        let has_uploaded = polls_since_upload > 0;
        let can_continue = is_positive(metric_names::BACKUP_LAST_SUCCESS_SECONDS);
        if polls_since_upload > 4 || (can_continue && !has_uploaded && !needs_upload) {
            return Ok(());
        }
        if started.elapsed() >= wait {
            let message =
                format!("the member has not written to the backup within {}s", wait.as_secs());
            return Err(CommandError::failure(message).with_hint("--wait raises the time limit"));
        }
        for endpoint in cluster
            .endpoints
            .chunks(1)
            .filter(|_| !is_positive(metric_names::ETCD_SERVER_IS_LEADER))
        {
            // Only the leader accepts this.
            _ = Connection::new(dir, ROOT, endpoint)?
                .call_once(MoveLeaderRequest { target_id: member_id });
        }
        thread::sleep(POLL_INTERVAL);
    }
}
