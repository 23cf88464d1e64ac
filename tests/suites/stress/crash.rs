//! Crashes storage at every step of a series of operations, in the ways that a disk can lose data.
//! It must recover everything that was acknowledged, and only a prefix of the unfinished
//! operations. `CALLBOARD_CRASH_SCALE=10` runs ten times as many operations.

use std::iter;

use callboard::storage::disk::Operation;
use callboard::storage::sim_disk::{Crash, InjectedFault, SimDisk};
use callboard::storage::wal::WalError;
use callboard::types::Index;
use test_drivers::storage::{Failure, Recovered, StorageMember, recover, scale};
use test_support::matrix::few_or_all;

/// The number of operations, each of which takes a few disk steps.
fn operation_count() -> usize {
    40 * scale() as usize
}

/// Returns the ways to crash at a step: all ten, or `usual` and at every third step one other.
fn crashes(step: u64, usual: Crash) -> Vec<Crash> {
    let random = (0..5).map(|n| Crash::Random { seed: step * 5 + n });
    let torn = (0..2).map(|n| Crash::Torn { seed: step * 2 + n });
    let all =
        [Crash::Process, Crash::LoseAll, Crash::KeepAll].into_iter().chain(random).chain(torn);
    let others: Vec<_> = all.clone().filter(|&crash| crash != usual).collect();
    let other = step.is_multiple_of(3).then(|| others[step as usize / 3 % others.len()]);
    few_or_all(iter::once(usual).chain(other).collect(), all.collect())
}

/// Recovers from the disk and compares the result with the model.
fn recover_and_check(member: &StorageMember, disk: &SimDisk, context: &str) -> Option<Recovered> {
    let recovered =
        recover(disk).unwrap_or_else(|error| panic!("{context}: startup failed: {error}"));
    let Some(recovered) = recovered else {
        assert!(!member.model.created, "{context}: the WAL is gone");
        return None;
    };
    member.model.check(&recovered).unwrap_or_else(|error| panic!("{context}: {error}"));
    Some(recovered)
}

/// Crashes a copy of the disk, recovers and checks the result. It then discards everything that
/// recovery did not sync and recovers again, which must give the same result. Finally, it crashes
/// recovery itself at each step.
fn crash_and_check(member: &StorageMember, crash: Crash, context: &str) -> u64 {
    let disk = member.disk.fork();
    disk.crash(crash);
    disk.heal();
    let crashed = disk.fork();
    let first_step = disk.steps();
    let Some(recovered) = recover_and_check(member, &disk, context) else { return 1 };
    let recovery_steps = disk.steps() - first_step;
    let log = recovered.log;
    disk.crash(Crash::LoseAll);
    let second = recover_and_check(member, &disk, context).expect("the WAL still exists");
    assert_eq!(second.log, log, "{context}: the second start finds a different log");
    assert!(second.report.torn.is_none(), "{context}: the torn tail came back");

    // New entries can be appended regardless of what was truncated.
    let mut continued = StorageMember::resume(disk.clone(), 1, &member.model, second.wal, &log);
    continued
        .group_commit(2)
        .unwrap_or_else(|error| panic!("{context}: append after start: {error}"));
    disk.crash(Crash::LoseAll);
    recover_and_check(&continued, &disk, context);

    // The same holds if power is lost much later, after several more segments.
    let disk = crashed.fork();
    if let Some(first) = recover_and_check(member, &disk, context) {
        let mut continued =
            StorageMember::resume(disk.clone(), 2, &member.model, first.wal, &first.log);
        continued
            .group_commit(12)
            .unwrap_or_else(|error| panic!("{context}: append after start: {error}"));
        disk.crash(Crash::LoseAll);
        recover_and_check(&continued, &disk, &format!("{context}, long after"));
    }

    for step in 0..recovery_steps {
        let disk = crashed.fork();
        disk.stop_at(first_step + step);
        assert!(recover(&disk).is_err());
        disk.crash(Crash::Random { seed: step });
        recover_and_check(member, &disk, &format!("{context}, start stopped at {step}"));
    }
    2 + recovery_steps
}

#[test]
fn a_crash_at_any_step_loses_nothing_acknowledged() {
    let mut cases = 0;
    let mut complete_run = StorageMember::new(SimDisk::new(), 3);
    complete_run.start().unwrap();
    complete_run.run(operation_count()).unwrap();
    let steps = complete_run.disk.steps();
    for step in 0..=steps {
        let disk = SimDisk::new();
        disk.stop_at(step);
        let mut member = StorageMember::new(disk, 3);
        let result = member.start().and_then(|()| member.run(operation_count()));
        assert_eq!(result.is_ok(), step == steps);
        for crash in crashes(step, Crash::LoseAll) {
            cases += crash_and_check(&member, crash, &format!("step {step}, {crash:?}"));
        }
    }
    eprintln!("{steps} steps, {cases} starts");
}

/// Runs operations, one of which fails with this fault. A process stops when its WAL reports an
/// error.
fn run_with_fault(
    step: u64,
    fault: InjectedFault,
    seed: u64,
) -> (StorageMember, Result<(), Failure>) {
    let disk = SimDisk::new();
    disk.fail_at(step, fault);
    let mut member = StorageMember::new(disk, seed);
    member.retries_no_space = true;
    let result = member.start().and_then(|()| member.run(operation_count() / 2));
    (member, result)
}

#[test]
fn after_an_io_error_the_log_rejects_writes_and_loses_nothing() {
    let (complete_run, _) = run_with_fault(u64::MAX, InjectedFault::Eio, 4);
    let mut poisoned = 0;
    let mut survived = 0;
    for step in 0..complete_run.disk.steps() {
        let faults = [InjectedFault::Eio, InjectedFault::NoSpace, InjectedFault::ShortWrite(100)];
        // The short run alternates the faults.
        for fault in faults.into_iter().cycle().skip(step as usize % 3).take(few_or_all(1, 3)) {
            let context = format!("step {step}, {fault:?}");
            let (mut member, result) = run_with_fault(step, fault, 4);
            survived += u64::from(result.is_ok());
            if let Err(Failure::Wal(WalError::Disk(error))) = &result
                && matches!(error.operation, Operation::Write | Operation::Sync)
                && let Some(wal) = &mut member.wal
            {
                poisoned += 1;
                assert!(
                    matches!(wal.sync(), Err(WalError::Poisoned)),
                    "{context}: the log accepts calls after an error"
                );
                assert!(matches!(wal.mark_synced(), Err(WalError::Poisoned)), "{context}");
                assert!(matches!(wal.reserve(0), Err(WalError::Poisoned)), "{context}");
                assert!(matches!(wal.release(Index(0)), Err(WalError::Poisoned)), "{context}");
            }
            assert!(
                fault == InjectedFault::NoSpace || result.is_err(),
                "{context}: an error was ignored"
            );
            for crash in crashes(step, Crash::Process) {
                crash_and_check(&member, crash, &format!("{context}, {crash:?}"));
            }
        }
    }
    assert!(
        poisoned > few_or_all(33, 100) && survived > few_or_all(1, 5),
        "{poisoned} poisoned, {survived} survived"
    );
}

#[test]
fn the_simulated_disk_is_deterministic() {
    let run = || {
        let mut member = StorageMember::new(SimDisk::new(), 11);
        member.start().unwrap();
        member.run(30).unwrap();
        member.disk.crash(Crash::Random { seed: 5 });
        let names = |dir: &std::path::Path| {
            use callboard::storage::disk::Disk;
            member
                .disk
                .list(dir)
                .unwrap()
                .into_iter()
                .map(|name| {
                    let bytes = member.disk.contents(&dir.join(&name));
                    (name, bytes)
                })
                .collect::<Vec<_>>()
        };
        (names(&test_drivers::storage::wal_dir()), names(&test_drivers::storage::snap_dir()))
    };
    assert_eq!(run(), run());
}

/// A failed fsync leaves the zeros that clear a torn tail in the page cache only.
#[test]
fn torn_tail_stays_cleared_after_a_failed_recovery() {
    let mut complete_run = StorageMember::new(SimDisk::new(), 3);
    complete_run.start().unwrap();
    complete_run.run(operation_count()).unwrap();
    let mut torn_tails = 0;
    for step in 0..complete_run.disk.steps() {
        let disk = SimDisk::new();
        disk.stop_at(step);
        let mut member = StorageMember::new(disk, 3);
        assert!(member.start().and_then(|()| member.run(operation_count())).is_err());
        member.disk.crash(Crash::Random { seed: step });
        let clean_run = member.disk.fork();
        if recover(&clean_run).unwrap().is_none_or(|recovered| recovered.report.torn.is_none()) {
            continue;
        }
        torn_tails += 1;
        for failing in member.disk.steps()..clean_run.steps() {
            let context = format!("step {step}, recovery fails at step {failing}");
            let disk = member.disk.fork();
            disk.fail_at(failing, InjectedFault::Eio);
            assert!(recover(&disk).is_err(), "{context}");
            disk.crash(Crash::Process);
            recover_and_check(&member, &disk, &context);
            disk.crash(Crash::LoseAll);
            let recovered = recover_and_check(&member, &disk, &context).expect("a WAL");
            assert_eq!(recovered.report.torn, None, "{context}: the torn tail came back");
        }
    }
    assert!(torn_tails > 0, "no write was torn");
}
