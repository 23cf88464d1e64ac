//! Pins which findings make the cluster unhealthy, when they concern a voter and a replica.

use self::Verdict::{Advised, Ignored, Unhealthy, Warned};
use super::{
    CHECKS, Severity, find,
    tests::{IDS, changed, cluster, disconnect, recorded, stop},
};
use crate::{
    cluster::{
        Alarm, Certificate, ClockOffset, ClusterState, EndpointState, ExposedKey, Metrics,
        MetricsDelta, ProbeError, Role, SeparateStore, SnapshotTransfer,
    },
    replica::replica_id,
    tls::{Holder, Lifetime},
};

/// How a check judges a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Ignored,
    Advised,
    /// `doctor` fails, but the cluster is healthy.
    Warned,
    Unhealthy,
}

/// A check, its verdicts if n2 is a voter and a replica, and the cause of the finding.
type Row<Cause> = (&'static str, [Verdict; 2], Cause);

const FAULT: [Verdict; 2] = [Unhealthy; 2];
const VOTER_FAULT: [Verdict; 2] = [Unhealthy, Ignored];
const WARNING: [Verdict; 2] = [Warned; 2];
const ADVICE: [Verdict; 2] = [Advised; 2];

/// Causes that are samples in the metrics of n2.
const METRICS: &[Row<&str>] = &[
    ("unavailable", FAULT, r#"callboard_unavailable{reason="disk_unwritable"} 1"#),
    ("unavailable", [Unhealthy, Advised], r#"callboard_unavailable{reason="catching_up"} 1"#),
    (
        "history-conflict",
        FAULT,
        "callboard_history_conflict_revision{Remote=\"1\"} 2\n\
         callboard_history_conflict_keys{Remote=\"1\"} 1",
    ),
    ("replica", [Ignored, Unhealthy], "callboard_replica_data_age_seconds 60"),
    (
        "orphaned-replica",
        FAULT,
        r#"callboard_orphaned_replica{Remote="1",name="r",peer_urls=""} 1"#,
    ),
    ("memory", FAULT, "callboard_memory_limit_bytes 536870912\ncallboard_memory_data_bytes 4e8"),
    ("memory", ADVICE, "callboard_memory_limit_bytes 536870912\ncallboard_memory_data_bytes 1e6"),
    ("quota", VOTER_FAULT, "etcd_mvcc_db_total_size_in_bytes 2e9"),
    ("compaction", FAULT, "etcd_debugging_mvcc_current_revision 200000"),
    ("history-shortened", ADVICE, "callboard_mvcc_history_shortened 1"),
    ("data-directory", FAULT, "callboard_disk_detached 1"),
    ("disk-full", FAULT, "callboard_disk_full 1"),
    ("scrubbing", FAULT, "callboard_scrub_corrupt_files_total 1\ncallboard_scrub_repair_pending 1"),
    ("scrubbing", ADVICE, "callboard_scrub_corrupt_files_total 1"),
    ("corrupt-files", ADVICE, "callboard_disk_kept_corrupt_bytes 9"),
    ("no-backup", ADVICE, "callboard_cluster_adopted 1"),
    ("etcd-files", ADVICE, "callboard_disk_kept_etcd_bytes 9"),
    ("backup", VOTER_FAULT, r#"callboard_backup_problem{reason="destination"} 1"#),
    ("backup", VOTER_FAULT, r#"callboard_backup_problem{reason="not_shared"} 1"#),
    ("backup", VOTER_FAULT, r#"callboard_backup_problem{reason="key_mismatch"} 1"#),
    ("backup", VOTER_FAULT, r#"callboard_backup_problem{reason="retention"} 1"#),
    ("backup", VOTER_FAULT, "callboard_backup_lag_seconds 900"),
    ("backup", [Advised, Ignored], r#"callboard_backup_problem{reason="local_disk"} 1"#),
    ("full-mailbox", FAULT, r#"callboard_mailbox_depth{mailbox="store"} 4000"#),
    ("full-mailbox", ADVICE, r#"callboard_mailbox_rejected_total{mailbox="store"} 9"#),
    ("refused-requests", ADVICE, r#"callboard_requests_refused_total{class="reads"} 9"#),
    ("invalid-configuration", FAULT, "callboard_config_file_invalid 1"),
    ("mailbox-sizes", ADVICE, r#"callboard_mailbox_capacity{mailbox="store"} 9"#),
    ("failed-proposals", ADVICE, "etcd_server_proposals_failed_total 20"),
    ("leader-changes", VOTER_FAULT, "etcd_server_leader_changes_seen_total 21"),
    (
        "leader-changes",
        [Ignored; 2],
        "etcd_server_leader_changes_seen_total 21\ncallboard_unplanned_leader_changes_total 3",
    ),
    ("open-files", FAULT, "process_open_fds 19000"),
    ("open-files", ADVICE, "process_max_fds 1024"),
    ("discarded-versions", ADVICE, "callboard_tracked_discarded_versions_total 3"),
    ("audit-log", ADVICE, "callboard_audit_dropped_total 3"),
    (
        "v2-poll-rereads",
        ADVICE,
        "callboard_v2_poll_rereads_total 1\ncallboard_v2_poll_first_event_only 0",
    ),
    ("dns-user", FAULT, "callboard_dns_authorized 0"),
    (
        "dns-address-limit",
        ADVICE,
        "callboard_services_largest_service_instances 30\ncallboard_dns_address_limit 0",
    ),
    ("change-rejected", ADVICE, r#"callboard_named_watchers{state="rejected"} 1"#),
    ("invalid-instances", ADVICE, "callboard_services_skipped_keys 1"),
    (
        "certificate",
        WARNING,
        r#"callboard_tls_client_certificate_not_after_seconds{user=""} 1.798e9"#,
    ),
    ("certificate", WARNING, r#"callboard_tls_client_certificate_not_after_seconds{user="web"} 1"#),
    (
        "certificate",
        FAULT,
        "callboard_tls_certificate_not_after_seconds{of=\"peer\"} 1.798e9\n\
         callboard_tls_certificate_warn_after_seconds{of=\"peer\",part=\"certificate\",source=\"other\"} 1",
    ),
    (
        "certificate",
        WARNING,
        "callboard_tls_certificate_not_after_seconds{of=\"peer\"} 1.8e9\n\
         callboard_tls_certificate_warn_after_seconds{of=\"peer\",part=\"ca\",source=\"setup\"} 1",
    ),
    ("refused-certificate", FAULT, "callboard_tls_last_reload_failed 1"),
    ("untrusted-certificate", FAULT, "callboard_tls_certificate_untrusted 1"),
    ("guest", ADVICE, r#"callboard_auth_anonymous_ranges{access="read"} 1"#),
    ("cors", ADVICE, "callboard_cors_any_origin 1"),
];

/// Causes that are counters of n2, which have grown during the measurement.
const EVENTS: &[Row<&str>] = &[
    ("full-mailbox", FAULT, r#"callboard_mailbox_rejected_total{mailbox="store"} 9"#),
    ("refused-requests", FAULT, r#"callboard_requests_refused_total{class="reads"} 9"#),
    ("failed-proposals", FAULT, "etcd_server_proposals_failed_total 20"),
    ("audit-log", FAULT, "callboard_audit_dropped_total 3"),
    (
        "slow-disk",
        FAULT,
        "etcd_disk_wal_fsync_duration_seconds_sum 1\netcd_disk_wal_fsync_duration_seconds_count 2",
    ),
];

/// The other causes.
const CHANGES: &[Row<fn(&mut ClusterState)>] = &[
    ("majority", FAULT, |state| state.members.iter_mut().for_each(stop)),
    ("token-keys", WARNING, |state| {
        set_metrics(state, 0, &[r#"callboard_auth_token_key_info{id="a"} 1"#]);
        set_metrics(state, 1, &[r#"callboard_auth_token_key_info{id="b"} 1"#]);
    }),
    ("member-down", VOTER_FAULT, lose),
    ("replica", [Ignored, Unhealthy], lose),
    ("advertised-address", VOTER_FAULT, |state| {
        stop(&mut state.members[1]);
        let id = state.members[1].id;
        let connected = format!("etcd_network_active_peers{{Remote=\"{id:x}\"}} 1");
        let lag = format!("callboard_replica_lag_seconds{{Remote=\"{id:x}\"}} 0.1");
        set_metrics(state, 0, &[&connected, &lag]);
    }),
    ("advertised-address", ADVICE, |state| state.members[1].endpoints.push(dead_endpoint())),
    ("endpoint", FAULT, |state| state.other_endpoints.push(dead_endpoint())),
    ("snapshot", [Unhealthy, Advised], |state| {
        state.members[1].snapshot = Some(SnapshotTransfer { size_bytes: 2, sent_bytes: 1 });
    }),
    ("outdated-release", [Unhealthy, Advised], |state| {
        let labels = format!("Remote=\"{:x}\",release=\"0.9.0\"", state.members[1].id);
        set_metrics(state, 0, &[&format!("callboard_peer_required_release{{{labels}}} 1")]);
    }),
    ("never-started", [Unhealthy, Advised], |state| state.members[1].role = Role::NotStarted),
    ("reads", FAULT, |state| state.members[1].read = Some(Err(ProbeError::Deadline))),
    ("peer-connection", FAULT, |state| {
        let [own, other] = [IDS[1], IDS[2]].map(|id| format!("{id:x}"));
        let cut = format!("etcd_network_active_peers{{Local=\"{own}\",Remote=\"{other}\"}} 0");
        set_metrics(state, 1, &[&cut]);
    }),
    ("lag", VOTER_FAULT, |state| {
        state.members[0].commit_index = Some(20_000);
        state.members[0].applied_index = Some(20_000);
        state.members[2].applied_index = Some(20_000);
    }),
    ("learner", [Advised, Ignored], |state| {
        (state.members[1].is_learner, state.members[1].role) = (true, Role::Learner);
    }),
    ("number-of-members", [Ignored, Advised], |_| {}),
    ("versions", ADVICE, |state| state.members[1].version = Some("callboard 0.11.0".into())),
    ("adoption", FAULT, |state| state.members[1].version = Some("etcd 3.5.1".into())),
    ("cluster-version", ADVICE, |state| {
        for index in 0..3 {
            let info = r#"callboard_cluster_version_info{version="0.4",latest="0.5"} 1"#;
            set_metrics(state, index, &[info]);
        }
    }),
    ("open-trial", ADVICE, |state| set_metrics(state, 1, &["callboard_open_trials 1"])),
    ("exposed-key", ADVICE, |state| {
        state.exposed_keys.push(ExposedKey {
            key: "k".into(),
            role: "r".into(),
            repair: "r".into(),
        });
    }),
    ("clocks", FAULT, |state| state.members[1].clock = Some(AHEAD)),
    ("clocks", ADVICE, |state| state.members.iter_mut().for_each(|it| it.clock = Some(AHEAD))),
    ("separate-stores", FAULT, |state| {
        let store = SeparateStore { endpoint: "a:1".into(), revision: None, keys: None };
        state.separate_stores.push(store);
    }),
    ("alarm-nospace", FAULT, |state| raise_alarm(state, "NOSPACE")),
    ("alarm-corrupt", FAULT, |state| raise_alarm(state, "CORRUPT")),
    ("backup", VOTER_FAULT, |state| {
        set_metrics(state, 0, &["callboard_backup_enabled 1"]);
        set_metrics(state, 1, &["callboard_backup_enabled 0"]);
    }),
    ("backup", VOTER_FAULT, |state| {
        set_metrics(state, 0, &[r#"callboard_backup_key_info{key_id="ab"} 1"#]);
        set_metrics(state, 1, &[r#"callboard_backup_key_info{key_id="none"} 1"#]);
    }),
    ("certificate", WARNING, |state| add_certificate(state, Holder::Client("root".into()), 1)),
    ("certificate", WARNING, |state| add_certificate(state, Holder::Member, 14)),
    ("certificate", FAULT, |state| add_certificate(state, Holder::Member, 13)),
    ("certificate", WARNING, |state| add_certificate(state, Holder::ClientCa, 14)),
    ("certificate", FAULT, |state| add_certificate(state, Holder::ClientCa, -1)),
    ("authentication", FAULT, |state| state.members[1].ip = Some([203, 0, 113, 1].into())),
    ("plain-text", FAULT, |state| {
        state.members[1].ip = Some([203, 0, 113, 1].into());
        state.is_auth_enabled = Some(true);
    }),
    ("empty-key-permission", FAULT, |state| {
        state.empty_key_permissions.push(("old".into(), "repair".into()));
    }),
    ("certificate-access", ADVICE, |state| {
        state.members[1].endpoints = vec![EndpointState::new("https://10.0.0.2:2379")];
        state.has_client_certificate = true;
    }),
];

const AHEAD: ClockOffset = ClockOffset { at_least: 9.0, at_most: 11.0 };

fn lose(state: &mut ClusterState) {
    stop(&mut state.members[1]);
    disconnect(state, 1);
}

fn dead_endpoint() -> EndpointState {
    EndpointState { url: "a:1".into(), error: Some(super::tests::refused()) }
}

fn set_metrics(state: &mut ClusterState, index: usize, lines: &[&str]) {
    state.members[index].metrics = changed(&recorded(index), lines);
}

fn raise_alarm(state: &mut ClusterState, kind: &str) {
    state.alarms.push(Alarm { member: state.members[1].id, kind: kind.into() });
}

/// Adds a certificate from the files of the client that examines the cluster.
fn add_certificate(state: &mut ClusterState, holder: Holder, days_left: i64) {
    let lifetime = Lifetime { not_after: state.time + days_left * 86_400, not_before: 0 };
    state.certificates.push(Certificate::new("--cert a.crt".into(), None, holder, lifetime));
}

/// Returns a cluster with these samples in the metrics of n2.
fn cluster_with(samples: &str, is_replica: bool) -> ClusterState {
    let mut state = cluster(&samples.lines().collect::<Vec<_>>());
    state.add_loaded_certificates();
    if is_replica {
        let member = &mut state.members[1];
        (member.id, member.is_learner, member.role) = (replica_id(member.id), true, Role::Learner);
    }
    state
}

/// Returns each row of the tables, with the states that its cause produces.
fn rows() -> Vec<Row<[ClusterState; 2]>> {
    let metrics = METRICS.iter().map(|&(check, verdicts, samples)| {
        (check, verdicts, [false, true].map(|is_replica| cluster_with(samples, is_replica)))
    });
    let events = EVENTS.iter().map(|&(check, verdicts, samples)| {
        let mut states = [false, true].map(|is_replica| cluster_with(samples, is_replica));
        for state in &mut states {
            let metrics = Metrics::parse(samples);
            state.members[1].changes = Some(MetricsDelta { metrics, seconds: 1.0 });
        }
        (check, verdicts, states)
    });
    let changes = CHANGES.iter().map(|&(check, verdicts, change)| {
        let mut states = [false, true].map(|is_replica| cluster_with("", is_replica));
        states.iter_mut().for_each(change);
        (check, verdicts, states)
    });
    metrics.chain(events).chain(changes).collect()
}

fn verdict(state: &ClusterState, check: &str) -> Verdict {
    let problems = find(state).into_iter().filter(|problem| problem.check == check);
    let verdicts = problems.map(|problem| match problem.severity {
        _ if problem.affects_health => Unhealthy,
        Severity::Advice => Advised,
        Severity::Warning | Severity::Error => Warned,
    });
    verdicts.max().unwrap_or(Ignored)
}

#[test]
fn only_faults_of_the_cluster_affect_its_health() {
    let mut mismatches = Vec::new();
    for (row, (check, expected, states)) in rows().into_iter().enumerate() {
        let found = states.each_ref().map(|state| verdict(state, check));
        if found != expected {
            mismatches.push(format!("row {row}, {check}: {found:?} instead of {expected:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn every_check_has_a_row() {
    let states: Vec<ClusterState> = rows().into_iter().flat_map(|(.., states)| states).collect();
    for (index, check) in CHECKS.iter().enumerate() {
        assert!(states.iter().any(|state| !check(state).is_empty()), "CHECKS[{index}]");
    }
}

#[test]
fn a_fault_precedes_a_warning_about_a_client() {
    let samples = "callboard_tls_client_certificate_not_after_seconds{user=\"web\"} 1\n\
                   callboard_tls_certificate_untrusted 1";
    let checks: Vec<_> = find(&cluster_with(samples, false)).iter().map(|it| it.check).collect();
    assert_eq!(checks, ["untrusted-certificate", "certificate"]);
}
