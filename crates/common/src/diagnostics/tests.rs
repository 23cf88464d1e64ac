//! Tests each check against metrics recorded from healthy members, with a few values modified. Each
//! case lists all problems, which also shows that no other check reports the same cause.

use std::time::Duration;

use super::*;
use crate::cluster::{Alarm, Certificate, ClockOffset, EndpointState, Metrics, ProbeError, Role};
use crate::tls::{Holder, Lifetime, TlsFailure};

const CALLBOARD: &str = include_str!("recorded/callboard.metrics");
const ETCD: &str = include_str!("recorded/etcd.metrics");

/// The IDs of the three members in the recorded metrics.
pub(super) const IDS: [u64; 3] =
    [0xaa6e_7d45_d1e4_dc26, 0x50bb_94df_6a39_2b2e, 0x88b3_6f95_a4bf_a9df];
/// The time of the recording.
const TIME: i64 = 1_797_990_841;

/// Returns the recorded metrics with overrides, each given as a sample line.
pub(super) fn changed(recorded: &str, lines: &[&str]) -> Metrics {
    let series = |line: &str| line.rsplit_once(' ').map(|(series, _)| series.to_owned());
    let is_kept = |line: &&str| lines.iter().all(|other| series(other) != series(line));
    let kept: Vec<&str> = recorded.lines().filter(is_kept).chain(lines.iter().copied()).collect();
    Metrics::parse(&kept.join("\n"))
}

/// Returns one member's metrics, which refer to that member and its two peers.
pub(super) fn recorded(index: usize) -> String {
    let [own, first] = [IDS[index], IDS[0]].map(|id| format!("{id:x}"));
    CALLBOARD.replace(&first, "FIRST").replace(&own, &first).replace("FIRST", &own)
}

fn member(index: usize, lines: &[&str]) -> MemberState {
    let url = format!("http://10.0.0.{}:2379", index + 1);
    let mut member = MemberState {
        id: IDS[index],
        name: format!("n{}", index + 1),
        peer_urls: vec![format!("http://10.0.0.{}:2380", index + 1)],
        ip: Some([10, 0, 0, index as u8 + 1].into()),
        endpoints: vec![EndpointState { url, error: None }],
        role: if index == 0 { Role::Leader } else { Role::Follower },
        version: Some("callboard 0.9.0".to_owned()),
        read: Some(Ok(Duration::from_millis(1))),
        clock: Some(ClockOffset { at_least: -1.0, at_most: 1.0 }),
        ..MemberState::default()
    };
    member.add_metrics(changed(&recorded(index), lines));
    member
}

/// Returns a healthy three-member cluster. `lines` override the metrics of n2.
pub(super) fn cluster(lines: &[&str]) -> ClusterState {
    ClusterState {
        time: TIME,
        id: 1,
        members: vec![member(0, &[]), member(1, lines), member(2, &[])],
        revision: 401,
        is_auth_enabled: Some(false),
        ..ClusterState::default()
    }
}

/// Returns the problems of a cluster, each with its severity and its commands.
pub(super) fn described(state: &ClusterState) -> Vec<String> {
    let problems = find(state).into_iter().map(|problem| {
        let commands = problem.steps.iter().map(|step| match step.on.join(",") {
            on if on.is_empty() => format!("; {}", step.command),
            on => format!("; {on}: {}", step.command),
        });
        let severity = format!("{:?}", problem.severity).to_lowercase();
        format!("{severity}: {}{}", problem.message, commands.collect::<String>())
    });
    problems.collect()
}

/// Modifies a healthy cluster and asserts its complete list of problems.
fn check(change: impl Fn(&mut ClusterState), expected: &[&str]) {
    let mut state = cluster(&[]);
    change(&mut state);
    assert_eq!(described(&state), expected);
}

/// Stops a member.
pub(super) fn stop(member: &mut MemberState) {
    member.endpoints[0].error = Some(refused());
    let MemberState { id, name, is_learner, peer_urls, endpoints, .. } = member.clone();
    *member = MemberState { id, name, is_learner, peer_urls, endpoints, ..MemberState::default() };
}

/// Makes the other members report a member as disconnected.
pub(super) fn disconnect(state: &mut ClusterState, gone: usize) {
    let line = |index: usize| {
        let (own, gone) = (IDS[index], IDS[gone]);
        format!("etcd_network_active_peers{{Local=\"{own:x}\",Remote=\"{gone:x}\"}} 0")
    };
    for index in (0..3).filter(|index| *index != gone) {
        if state.members[index].is_up() {
            state.members[index].metrics = changed(&recorded(index), &[&line(index)]);
        }
    }
}

pub(super) fn refused() -> EndpointFailure {
    EndpointFailureKind::Refused.with_message("Connection refused")
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    check(|_| {}, &[]);
}

#[test]
fn etcd_members_are_checked_too() {
    let mut etcd = MemberState {
        name: "e".to_owned(),
        role: Role::Leader,
        version: Some("etcd 3.5.1".to_owned()),
        ..MemberState::default()
    };
    etcd.add_metrics(Metrics::parse(ETCD));
    let state = ClusterState { time: TIME, members: vec![etcd], ..ClusterState::default() };
    assert_eq!(
        described(&state),
        [
            "advice: the cluster has one member; \
             callboard member add NAME --learner --peer-urls=http://ADDRESS:2380",
            "advice: the disk on e has been slow at times; e: iostat -x 1 3",
        ]
    );
}

#[test]
fn unresponsive_members_are_reported_once() {
    check(
        |state| {
            stop(&mut state.members[2]);
            disconnect(state, 2);
        },
        &["error: n3 is not responding: Connection refused; n3: systemctl restart callboard; \
           callboard member replace n3"],
    );
    check(
        |state| {
            stop(&mut state.members[1]);
            stop(&mut state.members[2]);
            state.members[0].role = Role::NoLeader;
            state.members[0].read = Some(Err(ProbeError::Deadline));
        },
        &["error: no quorum: 1 of 3 members is responding, and 2 are required; \
           n2,n3: journalctl -u callboard -n 20; n2,n3: systemctl restart callboard"],
    );
    check(
        |state| stop(&mut state.members[2]),
        &["warning: n3 is running but unreachable from here: Connection refused; \
           n3: echo ETCD_ADVERTISE_CLIENT_URLS=http://ADDRESS:2379 >> /etc/default/callboard && \
           systemctl restart callboard"],
    );
    check(
        |state| {
            stop(&mut state.members[0]);
            let endpoint = state.members.remove(0).endpoints.remove(0);
            state.members.clear();
            state.other_endpoints.push(endpoint);
        },
        &["error: no member is responding: http://10.0.0.1:2379: Connection refused; \
           journalctl -u callboard -n 20  # if it runs as a service; \
           systemctl restart callboard  # if it runs as a service; \
           callboard serve FLAGS  # if it was started by hand, in the same directory"],
    );
    check(
        |state| {
            stop(&mut state.members[2]);
            disconnect(state, 2);
            let error = EndpointFailureKind::Tls(TlsFailure::CertificateRequired)
                .with_message("remote error: tls: certificate required");
            state.members[2].endpoints[0].error = Some(error);
        },
        &["error: n3 is not responding: remote error: tls: certificate required; \
           callboard status --cert FILE --key FILE"],
    );
}

#[test]
fn members_that_do_not_reach_each_other_are_reported() {
    check(
        |state| disconnect(state, 1),
        &[
            "warning: n1 and n2 cannot reach each other; n1: curl -m 2 http://10.0.0.2:2380/version",
            "warning: n2 and n3 cannot reach each other; n2: curl -m 2 http://10.0.0.3:2380/version",
        ],
    );
    let urls = "curl -m 2 http://10.0.0.1:2380/version; curl -m 2 http://10.0.0.2:2380/version; \
                curl -m 2 http://10.0.0.3:2380/version";
    check(
        |state| {
            for member in &mut state.members {
                (member.role, member.read) = (Role::NoLeader, None);
            }
        },
        &[&format!("error: the members cannot elect a leader; n1,n2,n3: {urls}")],
    );
    check(
        |state| state.members[1].read = Some(Err(ProbeError::Deadline)),
        &["error: reads from n2 are failing: timed out; callboard top"],
    );
}

#[test]
fn unfinished_membership_changes_are_reported() {
    check(
        |state| {
            state.members[2].is_learner = true;
            state.members[2].role = Role::Learner;
        },
        &["advice: n3 has caught up but is still a learner; callboard member promote n3"],
    );
    check(
        |state| {
            stop(&mut state.members[2]);
            state.members[2].name.clear();
            state.members[2].role = Role::NotStarted;
        },
        &["warning: the member for http://10.0.0.3:2380 was added, but never started; \
           callboard member remove 88b36f95a4bfa9df"],
    );
    check(
        |state| _ = state.members.pop(),
        &["advice: the cluster has two members; \
           callboard member add NAME --learner --peer-urls=http://ADDRESS:2380"],
    );
    check(
        |state| {
            _ = state.members.pop();
            state.members[0].peer_urls = vec!["https://10.0.0.1:2380".to_owned()];
        },
        &["advice: the cluster has two members; \
           callboard member add NAME --learner --peer-urls=https://ADDRESS:2380"],
    );
    check(
        |state| {
            state.members[1].version = Some("callboard 0.11.0".to_owned());
            state.members[2].version = Some("callboard 0.10.0".to_owned());
        },
        &[
            "advice: members run different versions: callboard 0.9.0 on n1; callboard 0.10.0 on n3; \
             callboard 0.11.0 on n2; n1,n3: systemctl restart callboard",
        ],
    );
}

#[test]
fn a_member_that_cannot_keep_up_is_reported() {
    let lag = |state: &mut ClusterState| {
        state.members[0].commit_index = Some(20_000);
        state.members[0].applied_index = Some(20_000);
        state.members[2].applied_index = Some(20_000);
    };
    check(lag, &["warning: n2 is 19591 log entries behind; n2: iostat -x 1 3; uptime"]);
    check(
        |state| {
            lag(state);
            let line = "etcd_server_snapshot_apply_in_progress_total 1";
            state.members[1].metrics = changed(&recorded(1), &[line]);
        },
        &["advice: n2 is installing a snapshot after a long absence; callboard status"],
    );
}

#[test]
fn clocks_that_differ_are_reported() {
    let ahead = Some(ClockOffset { at_least: 9.0, at_most: 11.0 });
    check(
        |state| state.members[1].clock = ahead,
        &[
            "warning: clocks are out of sync: compared with this host, n1 agrees, n2 is 10 s ahead, n3 agrees; \
           n1,n2,n3: timedatectl set-ntp true",
        ],
    );
    check(
        |state| state.members.iter_mut().for_each(|member| member.clock = ahead),
        &["advice: this host's clock is 10 s behind the members' clocks; \
           timedatectl set-ntp true"],
    );
}

#[test]
fn misdirected_endpoints_are_reported() {
    let endpoint = |url: &str, error: &str| EndpointState {
        url: url.to_owned(),
        error: Some(EndpointFailure::other(error)),
    };
    check(
        |state| {
            state.other_endpoints.push(endpoint("a:1", "it belongs to a different cluster"));
            let wrong =
                endpoint("http://localhost:2379", "a different member responds at this address");
            state.members[0].endpoints.push(wrong);
        },
        &[
            "warning: the endpoint a:1 does not reach a member: it belongs to a different cluster; callboard member list",
            "advice: n1 advertises an unusable client URL, http://localhost:2379: a different member responds at this address; \
           n1: echo ETCD_ADVERTISE_CLIENT_URLS=http://ADDRESS:2379 >> /etc/default/callboard && \
           systemctl restart callboard",
        ],
    );
}

#[test]
fn alarms_and_quotas_are_reported_with_the_way_to_free_space() {
    let alarm = |kind: &str| Alarm { member: IDS[1], kind: kind.to_owned() };
    let fill = |state: &mut ClusterState| {
        state.members.iter_mut().for_each(|member| member.db_size = Some(2_100_000_000));
    };
    check(
        |state| {
            fill(state);
            state.alarms.push(alarm("NOSPACE"));
        },
        &[
            "error: writes are rejected: the storage quota of 2.1 GB is exceeded; callboard compaction 401; callboard alarm disarm",
        ],
    );
    check(
        |state| {
            state.alarms.push(Alarm {
                member: crate::cluster::MIGRATION_ALARM_MEMBERS[1],
                ..alarm("CORRUPT")
            });
        },
        &[
            "error: writes are rejected: `callboard migrate` has blocked this cluster; callboard alarm list",
        ],
    );
    check(
        |state| state.alarms.push(alarm("CORRUPT")),
        &[
            "error: the data on n2 has diverged from the other members; callboard member replace n2; \
           callboard alarm disarm",
        ],
    );
    check(
        |state| {
            fill(state);
            state
                .members
                .iter_mut()
                .for_each(|member| member.version = Some("etcd 3.5.1".to_owned()));
        },
        &["warning: 98% of the storage quota of 2.1 GB is in use; callboard compaction 401; \
           callboard defrag --cluster; n1,n2,n3: echo ETCD_QUOTA_BACKEND_BYTES=4294967296 >> \
           /etc/default/etcd && systemctl restart etcd"],
    );
}

/// Overrides metrics of n2 and asserts the message of the only problem.
fn check_metrics(lines: &[&str], expected: &str) {
    let problems = find(&cluster(lines));
    let messages: Vec<String> = problems
        .iter()
        .map(|problem| format!("{:?}: {}", problem.severity, problem.message).to_lowercase())
        .collect();
    assert_eq!(messages, [expected]);
    assert!(problems.iter().all(|problem| !problem.steps.is_empty()), "{problems:?}");
}

#[test]
fn the_member_with_the_least_memory_is_named() {
    for (data, has_alarm, expected) in [
        (1e6, false, ["advice: ", "537 MB of memory, which holds 456 MB"]),
        (4e8, false, ["warning: ", "88% of that is in use"]),
        (4.55e8, true, ["error: ", "the data fills the 537 MB of memory of"]),
    ] {
        let mut state = cluster(&[]);
        let page =
            format!("callboard_memory_limit_bytes 536870912\ncallboard_memory_data_bytes {data}");
        state.members[1].metrics = Metrics::parse(&page);
        state.alarms.extend(has_alarm.then(|| Alarm { member: 1, kind: "NOSPACE".into() }));
        let (problems, name) = (described(&state), state.members[1].label());
        let is_expected =
            |it: &String| it.contains(&name) && expected.iter().all(|part| it.contains(part));
        assert!(problems.iter().any(is_expected), "{problems:?}");
    }
}

#[test]
fn problems_are_detected_from_metrics() {
    for (lines, expected) in [
        (
            &["etcd_debugging_mvcc_current_revision 200000"][..],
            "warning: history has never been compacted: it has 401 revisions",
        ),
        (
            &[
                "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.032\"} 8000",
                "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 8000",
            ],
            "advice: the disk on n2 has been slow at times",
        ),
        (
            &["callboard_mailbox_depth{mailbox=\"store\"} 4000"],
            "warning: the store mailbox is nearly full on n2; raise mailbox-store or reduce the load",
        ),
        (
            &["callboard_mailbox_rejected_total{mailbox=\"peer\"} 9"],
            "advice: the peer mailbox on n2 has rejected 9 messages; raise mailbox-peer or reduce \
             the load",
        ),
        (
            &["callboard_requests_refused_total{class=\"writes\"} 5"],
            "advice: n2 has rejected 5 writes; raise max-requests-writes or reduce the load",
        ),
        (
            &["callboard_connections_refused_total{beyond=\"address\"} 5"],
            "advice: n2 has rejected 5 connections from one address; raise \
             max-connections-per-address or reduce the load",
        ),
        (&["etcd_server_proposals_failed_total 20"], "advice: 20 proposals have failed on n2"),
        (
            &["etcd_server_leader_changes_seen_total 21"],
            "warning: the leader has changed 20 times in 1 hour",
        ),
        (
            &[
                "etcd_server_leader_changes_seen_total 21",
                "callboard_unplanned_leader_changes_total 4",
            ],
            "warning: the leader has changed 4 times in 1 hour",
        ),
        (
            &["process_open_fds 19000"],
            "warning: n2 is running out of file descriptors: 19000 of 20000 are open",
        ),
        (&["process_max_fds 1024"], "advice: n2 has a low open file limit: 30 of 1024 are open"),
        (
            &["callboard_scrub_corrupt_files_total{file=\"wal\"} 1"],
            "advice: scrubbing found 1 corrupt file on n2",
        ),
        (
            &["callboard_scrub_corrupt_files_total 2", "callboard_scrub_repair_pending 1"],
            "error: scrubbing found 2 corrupt files on n2",
        ),
        (&["callboard_audit_dropped_total 3"], "advice: the audit log on n2 has dropped 3 lines"),
        (
            &["callboard_tls_last_reload_failed{of=\"client\"} 1"],
            "warning: n2 rejected the new certificate files and still uses the old ones",
        ),
        (
            &["callboard_tls_certificate_untrusted 1"],
            "warning: the peer certificate of n2 is not valid",
        ),
    ] {
        check_metrics(lines, expected);
    }
}

#[test]
fn certificates_are_reported_before_they_expire() {
    let certificate = |place: &str, member: Option<&str>, days: i64| {
        let holder = member.map_or(Holder::Client(String::new()), |_| Holder::Member);
        let lifetime = Lifetime { not_after: TIME + days * 86_400, not_before: 0 };
        Certificate::new(place.to_owned(), member.map(str::to_owned), holder, lifetime)
    };
    check(
        |state| {
            state.certificates = vec![
                certificate("--cert root.crt", None, -1),
                certificate("client port of n1", Some("n1"), 1),
                certificate("peer port of n1", Some("n1"), 29),
                certificate("client port of n2", Some("n2"), 30),
            ];
        },
        &[
            "error: a certificate has expired: --cert root.crt, on 2026-12-22 01:54 UTC; \
           callboard cert client --dir DIR --name USER --force",
            "warning: a certificate expires in 24 hours: client port of n1, on 2026-12-24 01:54 UTC; \
           callboard cert member --dir DIR --name n1 --host 10.0.0.1 --force",
            "warning: a certificate expires in 29 days: peer port of n1, on 2027-01-21 01:54 UTC; \
           callboard cert member --dir DIR --name n1 --host 10.0.0.1 --force",
        ],
    );
}

#[test]
fn public_addresses_need_users_and_encryption() {
    let publish = |state: &mut ClusterState, ip: &str| {
        state.members[0].ip = Some(ip.parse().unwrap());
    };
    let open = "warning: anyone who can reach http://10.0.0.1:2379 can read and change all keys; \
                callboard user add root; callboard user grant-role root root; callboard auth enable";
    for (ip, expected) in [
        ("8.8.8.8", &[open][..]),
        ("2001:4860::8888", &[open]),
        ("::ffff:10.0.0.1", &[]),
        ("100.64.0.1", &[]),
        ("fd00::1", &[]),
    ] {
        check(|state| publish(state, ip), expected);
    }
    check(
        |state| {
            publish(state, "8.8.8.8");
            state.has_client_certificate = true;
        },
        &[],
    );
    check(
        |state| {
            publish(state, "8.8.8.8");
            state.is_auth_enabled = Some(true);
        },
        &["warning: passwords are sent to http://10.0.0.1:2379 without encryption; \
           callboard cert ca --dir clients"],
    );
}

#[test]
fn any_origin_is_reported_only_without_authentication() {
    let advice = "advice: any website can read and change all keys through a browser that can \
                  reach n2; n2: echo ETCD_CORS=none >> /etc/default/callboard && \
                  systemctl restart callboard";
    for (gauge, is_auth_enabled, expected) in [
        (1, Some(false), &[advice][..]),
        (1, Some(true), &[]),
        (1, None, &[]),
        (0, Some(false), &[]),
    ] {
        let line = format!("callboard_cors_any_origin {gauge}");
        let state = ClusterState { is_auth_enabled, ..cluster(&[&line]) };
        assert_eq!(described(&state), expected, "{line}, authentication {is_auth_enabled:?}");
    }
}

#[test]
fn an_unfinished_upgrade_names_the_version_to_install() {
    let mut state = cluster(&[]);
    state.members[1].version = Some("callboard 0.11.0".to_owned());
    let [problem] = &find(&state)[..] else { panic!("{:?}", described(&state)) };
    assert_eq!(
        problem.message,
        "members run different versions: callboard 0.9.0 on n1 and n3; callboard 0.11.0 on n2"
    );
    assert_eq!(
        problem.explanation,
        "Finish the rolling upgrade: install callboard 0.11.0 on n1 and n3, restarting one member at a time"
    );
}

#[test]
fn a_full_disk_and_an_old_backup_are_reported() {
    let changed = |line: &str| described(&cluster(&[line]));
    assert_eq!(
        changed("callboard_disk_full 1"),
        ["error: the disk on n2 is full; n2: df -h /var/lib/callboard"]
    );
    assert_eq!(changed("callboard_backup_lag_seconds 300"), [""; 0]);
    assert_eq!(
        changed("callboard_backup_lag_seconds 1200"),
        ["warning: the backup is 20 minutes behind; \
          n2: journalctl -u callboard --grep backup -n 20"]
    );
}
