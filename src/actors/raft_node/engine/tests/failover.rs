//! Tests of fast failover.

use super::{cluster::Cluster, *};
use crate::actors::peer::LinkEvent::{self, Closed, Delivering, Opened, Receiving, Refused};

fn report(cluster: &mut Cluster, at: usize, peer: usize, events: &[LinkEvent]) {
    for &event in events {
        cluster.engine(at).handle(RaftInput::Link(MemberId(peer as u64 + 1), event));
    }
}

/// Returns a cluster, its leader and its followers.
fn cluster_of(size: usize) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::of(size as u64, false, 100);
    cluster.put(3);
    let leader = cluster.leaders()[0];
    (cluster, leader, (0..size).filter(|&n| n != leader).collect())
}

/// Tries every combination of followers that lack the last entry, with followers that notice
/// together, or one after the other starting from each of them.
#[test]
fn a_crashed_leader_is_replaced_in_one_term_without_a_timeout() {
    for (size, ticks) in [(3, 0), (5, 2)] {
        let orders = (0..size - 1).flat_map(|first| [(first, true), (first, false)]);
        let cases = orders.flat_map(|order| (0..1 << (size - 1)).map(move |bits| (order, bits)));
        for ((first, is_together), lagging) in cases {
            let what = format!("{size} members, {first} first, {is_together}, lagging {lagging:b}");
            let (mut cluster, leader, mut followers) = cluster_of(size);
            let lags = followers.iter().enumerate().filter(|(bit, _)| lagging >> bit & 1 == 1);
            let lags: Vec<u64> = lags.map(|(_, &n)| n as u64 + 1).collect();
            cluster.is_lost = Box::new(move |message| lags.contains(&message.to));
            cluster.put(1);
            cluster.is_lost = Box::new(|_| false);
            let (term, committed) = (cluster.engine(leader).term(), cluster.committed());
            cluster.stop(leader);
            followers.rotate_left(first);
            for &follower in &followers {
                report(&mut cluster, follower, leader, &[Closed, Refused]);
                if !is_together {
                    cluster.settle();
                }
            }
            cluster.settle();
            cluster.run(ticks);
            cluster.check_whole(committed, &what);
            assert_eq!(cluster.engine(followers[0]).term().0, term.0 + 1, "{what}");
        }
    }
}

#[test]
fn the_next_voter_campaigns_if_the_first_is_silent() {
    let (mut cluster, leader, followers) = cluster_of(5);
    cluster.stop(leader);
    cluster.stop(followers[0]);
    for &follower in &followers[1..] {
        report(&mut cluster, follower, leader, &[Refused, Closed]);
    }
    cluster.run(2);
    assert_eq!(cluster.leaders(), [followers[1]]);
}

#[test]
fn a_flapping_link_does_not_depose_the_leader() {
    for broken in 0..2 {
        let (mut cluster, leader, followers) = cluster_of(3);
        let (term, follower) = (cluster.engine(leader).term(), followers[broken]);
        let ends = [leader as u64 + 1, follower as u64 + 1];
        for down_ticks in (0..9).cycle().take(30) {
            cluster.is_lost = Box::new(move |it| ends.contains(&it.from) && ends.contains(&it.to));
            report(&mut cluster, follower, leader, &[Closed, Refused]);
            cluster.settle();
            for _ in 0..down_ticks {
                cluster.run(1);
                assert_eq!(cluster.engine(follower).leader(), Some(MemberId(ends[0])));
            }
            cluster.is_lost = Box::new(|_| false);
            report(&mut cluster, follower, leader, &[Opened]);
            cluster.run(1);
        }
        assert_eq!((cluster.leaders(), cluster.engine(leader).term()), (vec![leader], term));
    }
}

#[test]
fn weaker_evidence_waits_for_the_election_timeout() {
    for (events, has_pre_vote) in [
        (&[Refused][..], true), // a proxy in front of the leader restarts
        (&[Closed], true),
        (&[Closed, Opened, Refused], true),
        (&[Closed, Refused], false),
    ] {
        let (mut cluster, leader, followers) = cluster_of(3);
        let term = cluster.engine(leader).term();
        cluster.stop(leader);
        for &follower in &followers {
            cluster.engine(follower).node.set_pre_vote(has_pre_vote);
            report(&mut cluster, follower, leader, events);
        }
        cluster.run(9);
        assert!(followers.iter().all(|&n| cluster.engine(n).term() == term), "{events:?}");
    }
}

#[test]
fn a_message_from_the_leader_restores_its_lease() {
    let (mut cluster, leader, followers) = cluster_of(3);
    let term = cluster.engine(leader).term();
    report(&mut cluster, followers[1], leader, &[Closed, Refused]);
    cluster.run(1);
    report(&mut cluster, followers[0], leader, &[Closed, Refused]);
    cluster.settle();
    cluster.run(20);
    assert_eq!((cluster.leaders(), cluster.engine(leader).term()), (vec![leader], term));
}

/// A proxy that carries all links restarts, and the followers reconnect to each other first.
#[test]
fn a_brief_outage_of_all_links_causes_no_election() {
    let (mut cluster, leader, followers) = cluster_of(3);
    let term = cluster.engine(leader).term();
    cluster.is_lost = Box::new(|_| true);
    let pairs = [(followers[0], followers[1]), (followers[1], followers[0])];
    for (follower, other) in pairs {
        report(&mut cluster, follower, leader, &[Closed, Refused]);
        report(&mut cluster, follower, other, &[Closed, Refused]);
    }
    cluster.run(1);
    let id = leader as u64 + 1;
    cluster.is_lost = Box::new(move |message| message.from == id || message.to == id);
    for (follower, other) in pairs {
        report(&mut cluster, follower, other, &[Opened]);
    }
    cluster.run(3);
    cluster.is_lost = Box::new(|_| false);
    cluster.run(20);
    assert_eq!((cluster.leaders(), cluster.engine(leader).term()), (vec![leader], term));
}

#[test]
fn a_follower_that_does_not_notice_causes_no_extra_delay() {
    let ticks_to_elect = |noticing: Option<usize>| {
        let (mut cluster, leader, followers) = cluster_of(3);
        cluster.stop(leader);
        if let Some(n) = noticing {
            report(&mut cluster, followers[n], leader, &[Closed, Refused]);
        }
        (1..100).find(|_| {
            cluster.run(1);
            !cluster.leaders().is_empty()
        })
    };
    let usual = ticks_to_elect(None);
    assert!(usual >= Some(10));
    assert_eq!([ticks_to_elect(Some(0)), ticks_to_elect(Some(1))], [usual; 2]);
}

#[test]
fn a_leader_that_was_wrongly_replaced_serves_no_read() {
    let (mut cluster, leader, followers) = cluster_of(3);
    let id = leader as u64 + 1;
    cluster.is_lost = Box::new(move |message| message.to == id);
    for &follower in &followers {
        report(&mut cluster, follower, leader, &[Closed, Refused]);
    }
    cluster.settle();
    assert_eq!(cluster.leaders().len(), 2);
    cluster.is_lost = Box::new(|_| false);
    cluster.engine(leader).handle(RaftInput::Read { id: ReadId(1) });
    cluster.settle();
    assert_eq!((cluster.leaders(), cluster.reads_served), (vec![followers[0]], 0));
}

#[test]
fn a_pending_read_is_repeated_at_the_new_leader_without_a_timeout() {
    let (mut cluster, leader, followers) = cluster_of(3);
    cluster.stop(leader);
    for &follower in &followers {
        cluster.engine(follower).handle(RaftInput::Read { id: ReadId(1) });
    }
    cluster.settle();
    for &follower in &followers {
        report(&mut cluster, follower, leader, &[Closed, Refused]);
    }
    cluster.settle();
    assert_eq!(cluster.reads_served, 2);
}

/// The rolled-back member has forgotten entries that only it and the leader had.
#[test]
fn the_startup_guard_still_applies() {
    let (mut cluster, leader, followers) = cluster_of(3);
    let (copy, lagging) = (cluster.nodes[followers[0]].disk.clone(), followers[1] as u64 + 1);
    let is_append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
    cluster.is_lost = Box::new(move |message| message.to == lagging && is_append(message));
    cluster.put(3);
    cluster.stop(followers[0]);
    cluster.put_back(followers[0], copy);
    cluster.is_lost = Box::new(is_append);
    cluster.run(2);
    cluster.stop(leader);
    for &follower in &followers {
        assert!(cluster.engine(follower).leader().is_some());
        report(&mut cluster, follower, leader, &[Closed, Refused]);
    }
    cluster.run(5);
    assert!(cluster.leaders().is_empty());
}

#[test]
fn a_leader_stays_while_its_heartbeats_wait_behind_large_entries() {
    let (mut cluster, leader, followers) = cluster_of(3);
    let (term, leader_id) = (cluster.engine(leader).term(), MemberId(leader as u64 + 1));
    cluster.is_lost = Box::new(|_| true);
    for _ in 0..30 {
        for &follower in &followers {
            report(&mut cluster, follower, leader, &[Receiving]);
            report(&mut cluster, leader, follower, &[Delivering]);
        }
        cluster.run(2);
    }
    assert!((0..3).all(|n| cluster.engine(n).leader() == Some(leader_id)));
    assert_eq!(cluster.engine(leader).term(), term);
    // Data in the other direction does not show that the leader reaches anyone.
    for _ in 0..30 {
        for &follower in &followers {
            report(&mut cluster, follower, leader, &[Delivering]);
            report(&mut cluster, leader, follower, &[Receiving]);
        }
        cluster.run(2);
    }
    assert!((0..3).all(|n| cluster.engine(n).leader().is_none()));
}
