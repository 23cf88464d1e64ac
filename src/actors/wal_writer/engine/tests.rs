//! Tests of WalWriter's engine on a simulated disk.

use std::{path::Path, sync::Arc};

use super::*;
use crate::{
    actors::{
        mailbox::MailboxLimiter,
        wal_writer::driver::{WalWriterDeps, WalWriterDriver},
    },
    metrics::Metrics,
    storage::{
        disk::Disk,
        sim_disk::{InjectedFault, SimDisk},
        wal::{Entry, HardState, WalMeta, WalOptions},
    },
    types::{MemberId, Term},
};

fn engine_on(disk: &SimDisk) -> WalWriterEngine {
    engine_with_segments(disk, 4096)
}

fn engine_with_segments(disk: &SimDisk, segment_bytes: u64) -> WalWriterEngine {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    disk.create_dir(Path::new("/wal")).unwrap();
    let options = WalOptions { segment_bytes, fsync: true };
    let wal = Wal::create(disk, Path::new("/wal"), WalMeta::default(), options).unwrap();
    WalWriterEngine::new(wal, Index(0))
}

fn append(number: u64, bytes: usize, must_sync: bool) -> Append {
    let entry = Entry {
        term: Term(1),
        index: Index(number),
        data: vec![7; bytes].into(),
        ..Entry::default()
    };
    let hard_state = HardState { term: Term(1), vote: MemberId(1), commit: Index(number - 1) };
    Append {
        installed: None,
        number,
        entries: vec![entry],
        hard_state: Some(hard_state),
        must_sync,
        permit: MailboxLimiter::new("wal-writer", 1).try_acquire().unwrap(),
    }
}

#[test]
fn waiting_batches_share_one_sync() {
    let mut engine = engine_on(&SimDisk::new());
    for number in 1..=5 {
        engine.add(append(number, 10, true));
    }
    let before = engine.wal().stats().syncs;
    let written = engine.write().unwrap();
    assert_eq!(written.persisted, Some(5));
    assert_eq!(written.entries, 5);
    assert_eq!(engine.wal().stats().syncs - before, 1);
    assert!(engine.wal().is_synced());
}

#[test]
fn a_batch_that_need_not_survive_is_not_synced() {
    let mut engine = engine_on(&SimDisk::new());
    engine.add(append(1, 10, false));
    let written = engine.write().unwrap();
    assert_eq!((written.persisted, written.synced), (Some(1), false));
}

#[test]
fn the_driver_fills_space_without_a_pause_between_batches() {
    let engine = engine_with_segments(&SimDisk::new(), 2 << 20);
    let (batches, batch_inbox) = crossbeam_channel::bounded(1);
    let (_commands, command_inbox) = crossbeam_channel::bounded(1);
    let deps = WalWriterDeps { status: Arc::default(), metrics: Metrics::new() };
    let mut driver = WalWriterDriver::new(engine, batch_inbox, command_inbox, deps);
    for (number, bytes, has_unfilled_space) in [(1, 1 << 20, true), (2, 1000, false)] {
        batches.send(append(number, bytes, true)).unwrap();
        assert!(driver.handle_messages(&mut Vec::new()).unwrap());
        assert_eq!(driver.engine().has_unfilled_space(), has_unfilled_space, "{bytes} bytes");
    }
}

#[test]
fn a_failed_sync_is_final() {
    let disk = SimDisk::new();
    let mut engine = engine_on(&disk);
    engine.add(append(1, 10, true));
    disk.fail_at(disk.steps() + 1, InjectedFault::Eio); // the write succeeds, the sync fails
    assert!(engine.write().is_err());
    engine.add(append(2, 10, true));
    assert!(engine.write().is_err(), "nothing is written after that");
}

#[test]
fn a_batch_waits_while_the_disk_is_full() {
    let disk = SimDisk::new();
    let mut engine = engine_on(&disk);
    engine.add(append(1, 8000, true)); // needs another segment
    disk.fail_at(disk.steps() + 2, InjectedFault::NoSpace); // sync, create, allocate
    let written = engine.write().unwrap();
    assert_eq!((written.persisted, written.no_space), (None, true));
    assert!(engine.is_waiting());
    disk.heal();
    assert_eq!(engine.write().unwrap().persisted, Some(1));
    assert!(!engine.is_waiting());
}

#[test]
fn a_snapshot_of_a_state_that_is_not_installed_yet_is_not_marked() {
    let mut engine = engine_on(&SimDisk::new());
    engine.add(append(1, 10, true));
    engine.write().unwrap();
    let mark = |installed| SnapshotMark { index: Index(9), term: Term(1), installed };
    engine.snapshotted(mark(false), Index(9)).unwrap(); // a snapshot from a peer
    let mut batch = append(10, 10, true);
    batch.installed = Some(mark(true));
    engine.add(batch);
    assert_eq!(engine.write().unwrap().persisted, Some(10));
    assert_eq!(engine.wal().last_index(), Index(10));
}

#[test]
fn segments_are_retained_for_followers_and_released_afterwards() {
    let mut engine = engine_on(&SimDisk::new());
    for number in 1..=20 {
        engine.add(append(number, 1000, true));
        engine.write().unwrap();
    }
    let segments = |engine: &WalWriterEngine| engine.wal().stats().segments;
    let all = segments(&engine);
    engine.retain_from(Some(Index(1))).unwrap();
    let mark = SnapshotMark { index: Index(20), term: Term(1), installed: false };
    engine.snapshotted(mark, mark.index).unwrap();
    assert!(segments(&engine) >= all);
    engine.retain_from(Some(Index(10))).unwrap();
    assert!((2..all).contains(&segments(&engine)), "{} of {all}", segments(&engine));
    engine.retain_from(None).unwrap();
    assert_eq!(segments(&engine), 1);
}
