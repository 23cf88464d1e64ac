//! Tests that a member which is receiving a snapshot is reported as such, and by no other check.

use super::tests::{IDS, changed, cluster, described, disconnect, recorded, refused, stop};
use crate::{
    cluster::{ClusterState, EndpointState, ProbeError, Role},
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
};

/// Returns the gauges of a transfer to n3.
fn gauges(size: u64, sent: u64) -> [String; 2] {
    [("size", size), ("sent", sent)].map(|(name, bytes)| {
        format!("callboard_peer_snapshot_{name}_bytes{{To=\"{:x}\"}} {bytes}", IDS[2])
    })
}

/// Modifies a healthy cluster, then makes its leader report a transfer to n3.
fn transfer(size: u64, sent: u64, change: impl Fn(&mut ClusterState)) -> ClusterState {
    let mut state = cluster(&[]);
    change(&mut state);
    let [size, sent] = gauges(size, sent);
    state.members[0].metrics = changed(&recorded(0), &[&size, &sent]);
    state.add_snapshot_transfers();
    state
}

/// Makes n3 a member that has not published its name and client URLs yet.
fn make_new(state: &mut ClusterState) {
    let member = &mut state.members[2];
    stop(member);
    member.name.clear();
    member.endpoints.clear();
    member.role = Role::NotStarted;
}

fn add_endpoint(state: &mut ClusterState, url: &str, error: EndpointFailure) {
    state.other_endpoints.push(EndpointState { url: url.to_owned(), error: Some(error) });
}

#[test]
fn progress_is_reported_for_each_phase() {
    for (size, sent, progress) in [
        (0, 0, "the leader is still writing it"),
        (0, 7, "the leader is still writing it"),
        (2_000_000_000, 0, "0 B of 2.0 GB sent (0 %)"),
        (2_000_000_000, 500_000_000, "500 MB of 2.0 GB sent (25 %)"),
        (2_000_000_000, 1_999_999_999, "2.0 GB of 2.0 GB sent (99 %)"),
        (2_000_000_000, 2_000_000_000, "all 2.0 GB sent, now loading"),
    ] {
        let state = transfer(size, sent, |state| stop(&mut state.members[2]));
        let expected = format!("warning: n3 is receiving a snapshot: {progress}; callboard status");
        assert_eq!(described(&state), [expected]);
        assert_eq!(state.members[2].role, Role::ReceivingSnapshot);
    }
}

#[test]
fn no_other_check_blames_the_receiver() {
    type Change = fn(&mut ClusterState);
    let receiving = |severity: &str, name: &str| {
        format!(
            "{severity}: {name} is receiving a snapshot: 50 B of 100 B sent (50 %); callboard status"
        )
    };
    let (named, unnamed) = (receiving("warning", "n3"), receiving("warning", "88b36f95a4bfa9df"));
    let cases: [(&str, Change, &[&str]); 7] = [
        (
            "not connected to its peers",
            |state| {
                stop(&mut state.members[2]);
                disconnect(state, 2);
            },
            &[&named],
        ),
        ("without a name", make_new, &[&unnamed]),
        (
            "named in --endpoints before it advertises a URL",
            |state| {
                make_new(state);
                add_endpoint(state, "10.0.0.3:2379", refused());
            },
            &[&unnamed],
        ),
        (
            "serving stale data",
            |state| {
                state.members[0].commit_index = Some(20_000);
                state.members[0].applied_index = Some(20_000);
                state.members[1].applied_index = Some(20_000);
                state.members[2].read = Some(Err(ProbeError::Deadline));
            },
            &[&named],
        ),
        (
            "a learner that responds",
            |state| (state.members[2].is_learner, state.members[2].role) = (true, Role::Learner),
            &[&receiving("advice", "n3")],
        ),
        (
            "needed for a quorum",
            |state| {
                stop(&mut state.members[2]);
                state.members.swap(1, 2);
                state.members.pop();
            },
            &[
                "error: there is no quorum until the snapshot is loaded on n3; callboard status",
                &named,
            ],
        ),
        (
            "next to a member that is down",
            |state| state.members[1..].iter_mut().for_each(stop),
            &[
                "error: no quorum: 1 of 3 members is responding, and 2 are required; \
                 n2: journalctl -u callboard -n 20; n2: systemctl restart callboard",
                &named,
            ],
        ),
    ];
    for (case, change, expected) in cases {
        assert_eq!(described(&transfer(100, 50, change)), expected, "{case}");
    }
}

#[test]
fn unrelated_endpoints_are_not_assigned_to_the_receiver() {
    for (url, error) in [
        ("10.0.0.9:2379", refused()),
        ("10.0.0.3:2379", EndpointFailureKind::OtherCluster.with_message("other")),
    ] {
        let state = transfer(100, 50, |state| {
            make_new(state);
            add_endpoint(state, url, error.clone());
        });
        assert_eq!((state.other_endpoints.len(), state.members[2].endpoint()), (1, ""), "{url}");
    }
}

#[test]
fn gauges_of_a_former_leader_are_ignored() {
    let [size, sent] = gauges(100, 50);
    let mut state = cluster(&[&size, &sent]);
    stop(&mut state.members[2]);
    state.add_snapshot_transfers();
    assert_eq!((state.members[2].role, state.members[2].snapshot), (Role::Down, None));
}

#[test]
fn a_receiver_with_a_full_disk_is_not_said_to_catch_up() {
    for (gauge, expected) in [(0, "It will catch up"), (1, "It cannot catch up")] {
        let state = transfer(100, 50, |state| {
            let gauge = format!("callboard_disk_full {gauge}");
            state.members[2].metrics = changed(&recorded(2), &[&gauge]);
        });
        let explanation = &super::members::snapshot_transfers(&state)[0].explanation;
        assert!(explanation.starts_with(expected), "{explanation}");
    }
}
