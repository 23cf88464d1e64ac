//! Tests destinations that lose files, are not shared, or hold another history.

use std::time::Duration;

use super::fixture::{Cluster, Fixture};
use crate::{
    actors::backup_writer::engine::contract::{Problem, Role},
    storage::backup::{BackupTarget as _, RestorePoint},
    types::Index,
};

#[test]
fn missing_file_is_replaced_at_the_next_check() {
    for (lost, in_memory) in [(0, 99), (1, 99), (2, 99), (1, 0), (2, 0)] {
        let mut backup = Fixture::new();
        assert!((1..=3).all(|second| backup.commit(1, second)));
        backup.open().delete(&backup.catalog().files[lost].to_string()).unwrap();
        backup.cluster.in_memory = in_memory;
        assert!(!backup.commit(0, 4), "the loss counts as a failure");
        assert_eq!(backup.ranges().last().unwrap().1, 4);
        assert_eq!(backup.engine().restorable(), Some(Index(3)));
        assert!(backup.restore_points() > 0);
    }
}

#[test]
fn file_of_the_wrong_size_is_replaced_at_the_next_check() {
    for (damaged, bytes) in [(0, 0), (1, 0), (2, 0), (0, 99), (1, 99), (2, 9999)] {
        let mut backup = Fixture::new();
        assert!((1..=3).all(|second| backup.commit(1, second)));
        let name = backup.catalog().files[damaged].to_string();
        backup.open().put(&name, &mut &vec![0; bytes][..]).unwrap();
        assert!(!backup.commit(0, 4), "the loss counts as a failure");
        assert_eq!(backup.ranges().last().unwrap().1, 4);
        assert!(backup.restore_points() > 0);
    }
}

#[test]
fn corrupt_file_is_superseded_by_a_full_backup() {
    for (corrupt, is_new_leader) in [(1, false), (13, false), (20, false), (13, true), (0, true)] {
        let mut backup = Fixture::new();
        assert!((0..=20).all(|_| backup.commit(1, 1)));
        backup.corrupt(&backup.catalog().files[corrupt]);
        assert!(backup.restore(RestorePoint::Latest).is_err());
        if is_new_leader {
            backup.change_leader();
        }
        // The scrub overtakes the new files.
        let steps = if corrupt == 0 { 40 } else { 5 };
        let failures = (0..steps).filter(|_| !backup.commit(1, 2)).count();
        let restored = backup.restore(RestorePoint::Latest).unwrap().state;
        assert_eq!(restored.revision, backup.cluster.state.revision, "file {corrupt}");
        assert_eq!((failures, backup.problems(), backup.engine().lag_seconds()), (1, vec![], 0));
    }
}

#[test]
fn idle_leader_reports_a_failing_or_hanging_destination() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1));
    backup.faults().is_unreachable = true;
    assert!(!backup.commit(0, 2));
    assert_eq!((backup.engine().lag_seconds(), backup.problems()), (1, vec![Problem::Destination]));
    backup.faults().is_unreachable = false;
    assert!(backup.commit(0, 3));
    assert_eq!((backup.engine().lag_seconds(), backup.problems()), (0, vec![]));
    (0..8).for_each(|_| backup.tick(Duration::from_secs(1)));
    assert_eq!((backup.engine().lag_seconds(), backup.problems()), (1, vec![Problem::Destination]));
}

#[test]
fn long_history_is_rarely_listed() {
    let (mut leader, rounds) = (Fixture::new(), 240);
    let mut follower = Fixture::on(&leader.disk);
    follower.role = Role::Follower;
    for _ in 0..rounds {
        assert!(leader.commit(1, 1) && follower.commit(1, 1));
    }
    // A round lasts three check intervals, and each file is listed with the marker of its size.
    assert!(leader.faults().listed < rounds * 3 * 24 * 2, "{}", leader.faults().listed);
    assert!(follower.faults().listed < rounds * 3 * 2, "{}", follower.faults().listed);
}

#[test]
fn follower_reports_a_destination_that_is_not_shared() {
    let mut leader = Fixture::new();
    let (mut shared, mut local) = (Fixture::on(&leader.disk), Fixture::new());
    (shared.role, local.role) = (Role::Follower, Role::Follower);
    for _ in 0..3 {
        assert!(leader.commit(1, 1) && shared.commit(1, 1) && local.commit(1, 1));
    }
    assert_eq!((shared.problems(), shared.engine().lag_seconds()), (vec![], 0));
    assert_eq!((local.problems(), local.engine().lag_seconds()), (vec![Problem::NotShared], 6));

    // After a leader change, the former leader's destination has files but gets no new ones.
    (leader.role, local.role) = (Role::Follower, Role::Leader);
    for _ in 0..3 {
        assert!(local.commit(1, 2) && leader.commit(1, 2));
    }
    assert_eq!((leader.problems(), local.problems()), (vec![Problem::NotShared], vec![]));
}

#[test]
fn rolled_back_cluster_starts_a_new_generation() {
    // By the time of its first upload, the new log is shorter than the lost one, equally long, or
    // longer.
    for (entries, shared_logs) in [(1, 0), (4, 0), (6, 0), (1, 1), (6, 1)] {
        let mut backup = Fixture::new();
        // If the proposer's clock is ahead, only a log file can prove the common history.
        backup.cluster.put(1 + shared_logs as u64);
        assert!(backup.commit(0, 1) && backup.commit(shared_logs, 2));
        let older = backup.cluster.clone();
        assert!(backup.commit(4, 2));
        backup.cluster = older;
        backup.change_leader();
        assert!(backup.commit(entries, 3) && backup.commit(1, 4));
        backup.change_leader();
        assert!(backup.commit(8, 5));
        let (lost, first) = (6 + shared_logs as u64, 2 + (shared_logs + entries) as u64);
        assert_eq!(backup.ranges(), [(2, lost), (first, first + 9)]);
        backup.cluster.digests.retain(|revision, _| revision.0 >= first);
        assert_eq!(backup.restore_points(), 10);
    }
}

#[test]
fn empty_or_unrelated_cluster_does_not_write() {
    for (entries, in_memory) in [(0, 99), (2, 99), (5, 99), (20, 99), (20, 0)] {
        let mut backup = Fixture::new();
        assert!(backup.commit(1, 1) && backup.commit(4, 2));
        let (catalog, original) = (backup.catalog(), backup.cluster.clone());
        backup.cluster = Cluster::new();
        backup.cluster.in_memory = in_memory;
        backup.change_leader();
        assert!(!backup.commit(entries, 3));
        assert!(backup.take_full_backup().unwrap_err().to_string().contains("another cluster"));
        assert_eq!(
            (backup.problems(), backup.engine().lag_seconds()),
            (vec![Problem::Unrelated], 1)
        );

        // The decision outlasts the evidence.
        backup.commit(20, 4);
        backup.cluster.compact();
        backup.cluster.in_memory = 0;
        backup.change_leader();
        assert!(!backup.commit(1, 5));
        assert_eq!(backup.catalog(), catalog);

        // The cluster that the backup belongs to can still continue it.
        let mut owner = Fixture::on(&backup.disk.fork());
        owner.cluster = original;
        assert!(owner.commit(1, 6));
        assert_eq!(owner.ranges(), [(2, 7)]);

        // The other one starts once the old backup has been moved away.
        catalog.files.iter().for_each(|file| backup.open().delete(&file.to_string()).unwrap());
        assert!(backup.commit(0, 6));
        assert_eq!((backup.problems(), backup.engine().lag_seconds()), (vec![], 0));
    }
}

#[test]
fn backup_that_cannot_be_compared_is_continued_only_by_an_older_cluster() {
    for (is_readable, is_successor) in [(true, true), (false, true), (true, false), (false, false)]
    {
        let mut backup = Fixture::new();
        assert!(backup.commit(1, 1) && backup.commit(4, 2));
        let catalog = backup.catalog();
        if is_successor {
            backup.cluster = Cluster::new();
        }
        (0..20).for_each(|_| backup.cluster.put(4));
        backup.cluster.in_memory = 0;
        if is_readable {
            backup.cluster.compact();
        } else {
            backup.corrupt(catalog.files.last().unwrap());
        }
        // Without a compaction, the history shows the age of a cluster whose leader is new.
        backup.elect_member_since(if is_successor || !is_readable { 3 } else { 1 });
        assert_eq!(backup.commit(0, 5), !is_successor, "readable: {is_readable}");
        assert_eq!(backup.engine().has_problem(Problem::Unrelated), is_successor);
        assert_eq!(backup.catalog() == catalog, is_successor);
    }
}

#[test]
fn the_recorded_history_decides_instead_of_the_age_of_the_leader() {
    // The leader has joined at second 3, after the last upload, or is older than the backup.
    for (is_raised, roster, member_since, is_continued) in [
        (true, "1=a1,2=b2", 3, true),
        (false, "1=a1,2=b2", 3, false),
        (true, "1=c3", 0, false),
        (true, "", 0, true), // it has lost its roster
        (true, "", 3, false),
    ] {
        let mut backup = Fixture::new();
        backup.set_roster("0=0,1=a1");
        assert!(backup.commit(1, 1) && backup.commit(4, 2));
        if is_raised {
            backup.cluster.raise_version();
        }
        assert!(backup.commit(0, 2));
        assert_eq!(backup.history_markers(), usize::from(is_raised));
        (0..20).for_each(|_| backup.cluster.put(4));
        backup.cluster.in_memory = 0;
        backup.cluster.compact();
        backup.set_roster(roster);
        backup.elect_member_since(member_since);
        assert_eq!(backup.commit(0, 5), is_continued, "{roster:?} since {member_since}");
        assert_eq!(backup.engine().has_problem(Problem::Unrelated), !is_continued);
    }
}

#[test]
fn forced_cluster_starts_a_new_generation() {
    // The backup is behind the survivor, or has lost entries: as many as the new cluster has by the
    // time of its first upload, fewer, or more. It ends with a log file or a full backup.
    for (unsaved, lost, entries, second) in [
        (2, 0, 0, 2),
        (0, 0, 1, 2),
        (0, 1, 0, 2),
        (0, 1, 3, 2),
        (0, 3, 2, 2),
        (0, 3, 5, 11),
        (0, 9, 1, 2),
    ] {
        for (is_recorded, is_compacted) in [(false, false), (false, true), (true, false)] {
            let mut backup = Fixture::new();
            if is_recorded {
                backup.set_roster("1=a1");
                backup.cluster.raise_version();
            }
            assert!(backup.commit(1, 1) && backup.commit(2, 1));
            let survivor = backup.cluster.clone();
            assert!(backup.commit(lost, second));
            let old_ranges = backup.ranges();
            backup.cluster = survivor;
            (0..unsaved).for_each(|_| backup.cluster.put(2));
            backup.cluster.force();
            (0..entries).for_each(|_| backup.cluster.put(12));
            if is_compacted {
                backup.cluster.compact();
            }
            // A copy of the data directory seems to be new.
            backup.elect_member_since(if is_recorded { 12 } else { 0 });
            let first = backup.cluster.state.revision.0;
            assert!(backup.commit(0, 12) && backup.commit(2, 13), "{lost} lost, {entries} new");
            backup.change_leader();
            assert!(backup.commit(1, 14));
            assert_eq!(backup.ranges(), [&old_ranges[..], &[(first, first + 3)]].concat());
            assert_eq!(backup.catalog().files.last().unwrap().generation, 1);
            assert_eq!(backup.restore_points(), 4);
        }
    }
}

#[test]
fn forcing_an_unrelated_cluster_does_not_let_it_write() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1) && backup.commit(4, 2));
    let catalog = backup.catalog();
    backup.cluster = Cluster::new();
    backup.cluster.force();
    backup.elect_member_since(3);
    assert!(!backup.commit(1, 4));
    assert_eq!((backup.problems(), backup.catalog()), (vec![Problem::Unrelated], catalog));
}

#[test]
fn backup_without_a_log_is_compared_by_its_last_change() {
    for (second, problems) in [(5, vec![]), (6, vec![Problem::Unrelated])] {
        let mut backup = Fixture::new();
        backup.cluster.put(5); // by a clock that is ahead of the leader's
        assert!(backup.commit(0, 1));
        backup.cluster = Cluster::new();
        backup.cluster.put(second);
        backup.change_leader();
        backup.commit(3, 7);
        assert_eq!(backup.problems(), problems);
    }
}

#[test]
fn deposed_leader_does_not_supersede_its_successor() {
    let mut successor = Fixture::new();
    assert!(successor.commit(1, 1));
    let mut deposed = Fixture::on(&successor.disk);
    deposed.cluster = successor.cluster.clone();
    deposed.faults().has_no_quorum = true;
    assert!(successor.commit(3, 2) && deposed.commit(0, 3));
    assert_eq!(successor.ranges(), [(2, 5)]);
}

#[test]
fn running_copies_of_a_cluster_do_not_alternate_forever() {
    let mut first = Fixture::new();
    assert!(first.commit(1, 1));
    let mut second = Fixture::on(&first.disk);
    second.cluster = first.cluster.clone();
    for _ in 0..10 {
        first.commit(1, 2);
        second.commit(2, 3);
    }
    assert_eq!(first.ranges().len(), 3);
    assert!(second.engine().has_problem(Problem::Unrelated) && first.problems().is_empty());
}
