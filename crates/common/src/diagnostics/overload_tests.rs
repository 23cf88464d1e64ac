//! Tests the checks that compare two measurements of a member.

use super::{
    find, needs_second_measurement,
    overload::{current, has_rejections},
    tests::{cluster, described, recorded},
};
use crate::cluster::{Metrics, MetricsDelta};

#[test]
fn a_growing_counter_is_a_warning_with_its_remedy() {
    let writes = "callboard_requests_refused_total{class=\"writes\"} 9";
    let disk_bound = "warning: writes are being rejected on n2; the disk is the bottleneck, so \
                      raising max-requests-writes will not help; n2: iostat -x 1 3";
    let slow_disk = "etcd_disk_wal_fsync_duration_seconds_sum 1000";
    for (lines, expected) in [
        (
            &["callboard_mailbox_rejected_total{mailbox=\"store\"} 9", slow_disk][..],
            "warning: the store mailbox is full on n2; raise mailbox-store or reduce the load; \
             n2: echo ETCD_MAILBOX_STORE=8192 >> /etc/default/callboard && \
             systemctl restart callboard",
        ),
        (
            &[writes],
            "warning: writes are being rejected on n2; raise max-requests-writes or reduce the \
             load; n2: echo ETCD_MAX_REQUESTS_WRITES=NUMBER >> /etc/default/callboard && \
             systemctl restart callboard",
        ),
        (&[writes, slow_disk], disk_bound),
        (
            &["etcd_server_proposals_failed_total 1"],
            "warning: proposals are failing on n2; callboard top",
        ),
    ] {
        let mut state = cluster(lines);
        assert!(has_rejections(&state) && current(&state).is_empty(), "{lines:?}");
        let member = &mut state.members[1];
        let metrics = member.metrics.since(&Metrics::parse(&recorded(1)));
        member.changes = Some(MetricsDelta { metrics, seconds: 1.0 });
        assert_eq!(described(&state), [expected]);
    }
    assert!(!has_rejections(&cluster(&[])));
}

#[test]
fn the_suggested_size_follows_from_the_demand() {
    for (mailbox, demand, expected) in [
        ("raft-node", 5_000, "ETCD_MAILBOX_RAFT_NODE=8192 "),
        ("raft-node", 20_000, "ETCD_MAILBOX_RAFT_NODE=32768 "),
        ("raft-node", 900_000, "ETCD_MAILBOX_RAFT_NODE=65536 "),
        ("peer", 50, "its memory is full, so raising mailbox-peer will not help"),
    ] {
        let rejected = format!("callboard_mailbox_rejected_total{{mailbox=\"{mailbox}\"}} 9");
        let demand = format!("callboard_mailbox_demand{{mailbox=\"{mailbox}\"}} {demand}");
        let found = described(&cluster(&[&rejected, &demand])).concat();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn overload_names_its_limit_but_not_in_json() {
    for (line, limit) in [
        ("callboard_mailbox_rejected_total{mailbox=\"store\"} 9", "mailbox-store"),
        ("callboard_requests_refused_total{class=\"writes\"} 9", "max-requests-writes"),
    ] {
        let mut state = cluster(&[line]);
        let member = &mut state.members[1];
        let metrics = member.metrics.since(&Metrics::parse(&recorded(1)));
        member.changes = Some(MetricsDelta { metrics, seconds: 1.0 });
        let problem = &find(&state)[0];
        assert_eq!(problem.limit.as_deref(), Some(limit));
        assert_eq!(serde_json::to_value(problem).unwrap().get("limit"), None);
    }
}

#[test]
fn only_a_disk_that_is_slow_now_is_a_problem() {
    let name = "etcd_disk_wal_fsync_duration_seconds";
    let slow_past = format!("{name}_bucket{{le=\"+Inf\"}} 8000");
    for (has_slow_past, fsyncs, seconds_each, expected) in [
        (true, 0, 0.0, "advice: the disk on n2 has been slow at times"),
        (true, 5, 0.001, "advice: the disk on n2 has been slow at times"),
        (true, 200, 0.001, ""),
        (true, 1, 0.2, "warning: the disk on n2 is very slow"),
        (false, 1, 0.2, ""),
        (false, 4, 0.2, "warning: the disk on n2 is very slow"),
        (false, 1, 0.6, "error: the disk on n2 is failing or overloaded"),
        (false, 200, 0.03, "advice: the disk on n2 is slow"),
    ] {
        let mut state = if has_slow_past { cluster(&[&slow_past]) } else { cluster(&[]) };
        assert_eq!(needs_second_measurement(&state), has_slow_past);
        let metrics = Metrics::parse(&format!(
            "{name}_count {fsyncs}\n{name}_sum {}\n{name}_bucket{{le=\"{seconds_each}\"}} {fsyncs}",
            f64::from(fsyncs) * seconds_each
        ));
        state.members[1].changes = Some(MetricsDelta { metrics, seconds: 1.0 });
        let found = described(&state).concat();
        assert_eq!(found.trim_end_matches("; n2: iostat -x 1 3"), expected, "{fsyncs} fsyncs");
    }
}

#[test]
fn a_full_wal_mailbox_blames_the_disk() {
    assert_eq!(
        described(&cluster(&["callboard_mailbox_depth{mailbox=\"wal-writer\"} 64"])),
        ["warning: the wal-writer mailbox is nearly full on n2; the disk is the bottleneck, so \
          raising mailbox-wal-writer saves a write at most one sync; n2: iostat -x 1 3"]
    );
}

#[test]
fn rejections_before_an_option_was_changed_do_not_count() {
    for (counter, option) in [
        ("callboard_mailbox_rejected_total{mailbox=\"store\"}", "mailbox-store"),
        ("callboard_requests_refused_total{class=\"writes\"}", "max-requests-writes"),
    ] {
        let change = format!("callboard_config_rejections_before_change{{option=\"{option}\"}} 9");
        let found = |total: u8| described(&cluster(&[&format!("{counter} {total}"), &change]));
        assert_eq!(found(9), [""; 0]);
        assert!(found(12).concat().contains("has rejected 3 "), "{:?}", found(12));
    }
}

#[test]
fn rejected_connections_are_blamed_on_the_limit_that_was_reached() {
    let refused = "callboard_connections_refused_total{beyond=\"listener\"} 9";
    for (resource, count, advice, blames_option) in [
        ("open-files", 9, "LimitNOFILE=131072", false),
        ("open-files", 4, "LimitNOFILE=131072", true),
        ("memory", 9, "add memory", false),
    ] {
        let starved =
            format!("callboard_connections_starved_total{{resource=\"{resource}\"}} {count}");
        let found = described(&cluster(&[refused, &starved, "process_max_fds 65536"])).concat();
        assert!(found.contains(advice), "{found}");
        assert_eq!(found.contains("raise max-connections"), blames_option, "{found}");
    }
}
