//! Runs BackupWriter against a target that fails or crashes at every step, with leader changes and
//! clock jumps. After each fault, every restore point in the backup must restore exactly.

mod destination;
mod fixture;

use std::time::Duration;

use self::fixture::{Fixture, PutFault};
use super::{
    FullBackupError,
    engine::contract::{Problem, Role},
};
use crate::{
    storage::{
        backup::{BackupError, BackupTarget as _, LogPosition, RestorePoint},
        sim_disk::{Crash, InjectedFault},
    },
    types::{Index, Revision, UnixNanos},
};

#[test]
fn every_restore_point_restores_exactly() {
    let (mut restored, mut faults) = (0, 0);
    // Every fifth row still has each round and each kind of fault, with and without a crash.
    let stride = test_support::matrix::few_or_all(5, 1);
    for fault_step in (0..90_u64).step_by(stride) {
        let mut backup = Fixture::new();
        backup.cluster.in_memory = 12;
        let (disk, mut second) = (backup.disk.clone(), 1000);
        for round in 0..14_u64 {
            // The clock jumps back once.
            second = if round == 9 { second - 20 } else { second + 4 };
            if round == fault_step % 14 {
                match fault_step % 3 {
                    0 => disk.fail_at(disk.steps() + fault_step / 9, InjectedFault::Eio),
                    1 => disk.fail_at(disk.steps() + fault_step / 9, InjectedFault::NoSpace),
                    _ => disk.stop_at(disk.steps() + fault_step / 9),
                }
            }
            if !backup.commit(round as usize % 5 * 2, second) {
                faults += 1;
                restored += backup.restore_points();
                disk.heal();
                if fault_step % 2 == 0 {
                    disk.crash(Crash::Random { seed: fault_step });
                    backup.change_leader();
                }
            }
        }
        disk.heal();
        backup.commit(0, second + 1);
        restored += backup.restore_points();
        let newest = backup.cluster.state.revision.0;
        assert_eq!(backup.ranges().last().unwrap().1, newest, "nothing is missing");
        assert_eq!(backup.engine().lag_seconds(), 0);
    }
    assert!(
        faults > 30 / stride && restored > 500 / stride,
        "{faults} faults, {restored} restored revisions"
    );
}

#[test]
fn gap_triggers_a_new_full_backup() {
    let mut backup = Fixture::new();
    backup.cluster.in_memory = 5;
    assert!([1, 5, 6, 5].into_iter().all(|entries| backup.commit(entries, 1)));
    assert_eq!(backup.ranges(), [(2, 7), (13, 18)]);
    assert_eq!(backup.restore_points(), 12);
}

#[test]
fn a_backlog_that_is_copied_in_part_leaves_the_earlier_entries_restorable() {
    for (collected, ranges) in [(0, [(2, 2), (8, 9)]), (3, [(2, 5), (11, 12)])] {
        let mut backup = Fixture::new();
        assert!(backup.commit(1, 1));
        (0..collected).for_each(|_| backup.cluster.put(2));
        backup.tick(Duration::ZERO); // leaves them in the open file
        backup.cluster.no_room_at = Some(collected + 6);
        assert!(backup.commit(6, 3) && backup.commit(1, 4));
        assert_eq!(backup.ranges(), ranges);
        assert_eq!(backup.restore_points() as u64, collected + 3);
    }
}

#[test]
fn entries_are_collected_while_an_upload_hangs() {
    let mut backup = Fixture::new();
    backup.cluster.in_memory = 1;
    assert!(backup.commit(1, 1));
    for _ in 0..10 {
        backup.cluster.put(2);
        backup.tick(Duration::from_secs(1));
    }
    assert_eq!(backup.engine().lag_seconds(), 9);
    assert!(backup.engine().has_problem(Problem::Lagging));
    backup.commit(0, 3);
    assert_eq!((backup.ranges(), backup.problems()), (vec![(2, 12)], vec![]));
}

#[test]
fn reelected_leader_resumes_without_a_gap() {
    for uploads_meanwhile in [false, true] {
        let mut backup = Fixture::new();
        backup.cluster.in_memory = 1;
        assert!(backup.commit(1, 1));
        for _ in 0..3 {
            backup.cluster.put(1);
            backup.tick(Duration::ZERO);
        }
        backup.role = Role::Follower;
        backup.tick(Duration::ZERO);
        if uploads_meanwhile {
            assert!(backup.commit(0, 1));
        }
        backup.role = Role::Leader;
        assert!(backup.commit(1, 1));
        assert_eq!(backup.ranges(), [(2, 6)]);
        assert_eq!(backup.restore_points(), 5);
    }
}

#[test]
fn lost_or_corrupt_upload_is_retried() {
    for suffix in [".log", ".full"] {
        for fault in [PutFault::Drop, PutFault::Truncate, PutFault::FlipBit] {
            let mut backup = Fixture::new();
            assert!(backup.commit(1, 1));
            backup.faults().put = Some((suffix, fault));
            assert!(!backup.commit(3, 11), "{suffix} {fault:?}");
            assert_eq!(backup.ranges()[0], (2, if suffix == ".log" { 2 } else { 5 }));
            let problem = if suffix == ".log" { Problem::Upload } else { Problem::FullBackup };
            assert_eq!(backup.problems(), [problem]);
            backup.faults().put = None;
            assert!(backup.commit(1, 12));
            assert_eq!((backup.restore_points(), backup.problems()), (5, vec![]));
        }
    }
}

#[test]
fn failed_full_backups_back_off_and_leave_nothing_restorable() {
    let mut backup = Fixture::new();
    backup.faults().put = Some((".full", PutFault::Reject));
    // Steps are 3 seconds apart, and the delays are 2, 4, 8 and 16 seconds.
    let attempts: Vec<_> = (0..14).filter(|_| !backup.commit(1, 1)).collect();
    assert_eq!(attempts, [0, 1, 3, 6, 12]);
    assert_eq!((backup.engine().restorable(), backup.engine().lag_seconds()), (None, 39));
    assert!(matches!(backup.take_full_backup(), Err(FullBackupError::Failed(_))));
    backup.faults().put = None;
    assert_eq!(backup.take_full_backup(), Ok(backup.catalog().chains[0].full.to_string()));
    assert_eq!((backup.engine().restorable(), backup.problems()), (Some(Index(14)), vec![]));
    backup.role = Role::Follower;
    assert_eq!(backup.take_full_backup(), Err(FullBackupError::NotLeader));
}

#[test]
fn flush_uploads_the_open_file_or_reports_the_failure() {
    let mut backup = Fixture::new();
    backup.cluster.put(1);
    assert!(backup.flush(), "waits for the first full backup");
    for revision in [3, 4] {
        backup.cluster.put(1);
        assert!(backup.flush());
        assert_eq!(backup.ranges(), [(2, revision)]);
    }
    backup.faults().put = Some((".log", PutFault::Reject));
    backup.cluster.put(1);
    assert!(!backup.flush());
}

#[test]
fn new_leader_verifies_an_unverified_full_backup() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1));
    let (full, mut dir) = (backup.catalog().files[0], backup.open());
    let (_, bytes) = dir.list(&full.to_string(), "").unwrap().into_iter().min().unwrap();
    dir.put(&full.to_string(), &mut &vec![0; bytes as usize][..]).unwrap();
    backup.change_leader();
    assert!(backup.commit(1, 2), "a verified backup is not read again");
    dir.delete(&full.verified_marker()).unwrap();
    backup.change_leader();
    assert!(!backup.commit(1, 3));
    assert_eq!(
        (backup.engine().restorable(), backup.problems()),
        (None, vec![Problem::Verification])
    );
}

#[test]
fn new_leader_relies_on_the_previous_full_backup_during_a_verification() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1) && backup.commit(1, 11));
    backup.open().delete(&backup.catalog().chains[1].full.verified_marker()).unwrap();
    backup.change_leader();
    backup.run_log_lane();
    backup.tick(Duration::from_mins(1));
    assert_eq!((backup.engine().restorable(), backup.problems()), (Some(Index(2)), vec![]));
}

#[test]
fn full_backup_that_cannot_be_verified_is_replaced_only_once() {
    let mut backup = Fixture::new();
    backup.faults().cannot_verify = true;
    for _ in 0..20 {
        backup.commit(1, 1);
        backup.cluster.put(1);
        backup.tick(Duration::from_mins(11));
    }
    assert_eq!(backup.catalog().chains.len(), 2);
    assert!(backup.problems().contains(&Problem::Verification));
    backup.faults().cannot_verify = false;
    backup.commit(1, 1);
    backup.tick(Duration::from_mins(11));
    backup.commit(1, 1);
    assert!(!backup.problems().contains(&Problem::Verification));
}

#[test]
fn restore_falls_back_to_an_earlier_full_backup() {
    let mut backup = Fixture::new();
    assert!([1, 11, 12].into_iter().all(|second| backup.commit(1, second)));
    let newest = backup.catalog().chains[1].full.to_string();
    backup.open().put(&newest, &mut &b"corrupt"[..]).unwrap();
    assert_eq!(backup.restore_points(), 3);
}

#[test]
fn expired_files_are_deleted_while_the_destination_is_full() {
    for suffix in [".full", ".log", ".verified"] {
        let mut backup = Fixture::new();
        assert!([1, 11, 21].into_iter().all(|second| backup.commit(1, second)));
        assert_eq!(backup.ranges()[0].0, 2);
        backup.faults().put = Some((suffix, PutFault::Reject));
        assert!(!backup.commit(1, 1000));
        // The monotonic clock confirms that the time has passed.
        backup.tick(Duration::from_mins(20));
        backup.commit(1, 2200);
        backup.commit(1, 2200);
        assert_eq!(backup.ranges()[0].0, 4, "{suffix}: the last verified backup remains");
    }
}

#[test]
fn a_revision_includes_the_changes_to_users_after_a_full_backup() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1));
    backup.cluster.add_role(2, "later");
    assert!(backup.commit(0, 2) && backup.commit(1, 3));
    let restored = backup.restore(RestorePoint::Revision(Revision(2))).unwrap();
    assert!(restored.state.auth().roles().contains_key("later"));
    assert_eq!(restored.position.index, Index(2));
    let earlier = LogPosition { index: Index(1), ..restored.position };
    let restored = backup.restore(RestorePoint::Position(earlier)).unwrap();
    assert!(restored.state.auth().roles().is_empty());
}

#[test]
fn a_time_around_a_wrong_clock_is_ambiguous() {
    let time = |second: u64| RestorePoint::Time(UnixNanos(second * 1_000_000_000));
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1) && backup.commit(1, 2));
    backup.cluster.put(7200);
    assert!(backup.commit(0, 4) && backup.commit(2, 5) && backup.commit(1, 8));
    assert_eq!(backup.restore(time(1)).unwrap().state.revision, Revision(2));
    for (second, last) in [(4, 3), (6, 5)] {
        let Err(BackupError::AmbiguousTime(candidates)) = backup.restore(time(second)) else {
            panic!("second {second} is not ambiguous");
        };
        assert_eq!(candidates.map(|position| position.index.0), [2, last]);
    }
}

#[test]
fn a_time_is_ambiguous_if_the_leaders_clock_was_ahead_of_the_writers() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1));
    for second in 2..6 {
        backup.cluster.put(second);
        assert!(backup.commit(0, second + 5));
    }
    let restored = backup.restore(RestorePoint::Time(UnixNanos(4_000_000_000)));
    assert!(matches!(restored, Err(BackupError::AmbiguousTime(_))), "{restored:?}");
}

#[test]
fn forward_clock_jump_neither_expires_recent_files_nor_stops_backups() {
    let mut backup = Fixture::new();
    assert!(backup.commit(1, 1) && backup.commit(1, 11) && backup.commit(1, 1_000_000));
    assert_eq!(backup.restore_points(), 3);
    assert!(backup.commit(1, 13));
    assert_eq!(backup.ranges().last(), Some(&(5, 5)));
}

#[test]
fn clock_that_stays_ahead_expires_no_recent_files() {
    for jumped in [1000, 1_000_000] {
        let mut backup = Fixture::new();
        assert!([1, 11, jumped, jumped + 10].into_iter().all(|second| backup.commit(1, second)));
        assert_eq!(backup.restore_points(), 4);
    }
}

#[test]
fn files_expire_between_full_backups() {
    let mut backup = Fixture::new();
    assert!((1..=41).step_by(2).all(|second| backup.commit(1, second)));
    assert!(backup.commit(1, 44) && backup.commit(1, 47) && backup.commit(1, 50));
    let chains = backup.ranges().len();
    backup.tick(Duration::from_hours(1));
    assert!(backup.commit(0, 50));
    assert_eq!(backup.ranges().len(), chains - 1);
}
