//! Renewals pass between members of both versions while a Store is busy.

use test_support::{
    busy_store::{ExpiringKey, assert_renewals_count, assert_renewals_succeed},
    cluster::Cluster,
};

use super::{move_leader, previous_release, start_cluster};

/// Returns a cluster in which only member 0 runs the previous release, and member 3 is a replica.
fn led_by(leader: usize) -> Cluster {
    let mut cluster = start_cluster(&previous_release(), &[0]);
    move_leader(&mut cluster, leader);
    cluster.start_replica(0, &[]);
    cluster
}

#[test]
fn late_responses_of_the_previous_release_are_accepted() {
    let cluster = led_by(0);
    let keys = ExpiringKey::create_all([&cluster[1], &cluster[3]], 600);
    assert_renewals_succeed(&keys, &cluster[0]);
}

#[test]
fn the_previous_release_counts_renewals_through_frozen_members() {
    let cluster = led_by(0);
    let frozen = [&cluster[1], &cluster[3]];
    assert_renewals_count(&ExpiringKey::create_all(frozen, 7), &frozen, &cluster[0]);
}

#[test]
fn a_frozen_leader_counts_renewals_through_the_previous_release() {
    let cluster = led_by(1);
    let keys = ExpiringKey::create_all([&cluster[0]], 7);
    assert_renewals_count(&keys, &[&cluster[1]], &cluster[2]);
}
