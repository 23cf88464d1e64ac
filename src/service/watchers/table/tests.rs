//! Tests of the table of watchers.

use smallvec::SmallVec;

use super::*;
use crate::service::load::{connection::TrackedConnection, trace::RequestTrace};

fn poll(table: &Arc<WatcherTable>, key: &str, after: u64) -> WatcherGuard {
    let ranges = SmallVec::from([KeyRange::one(key.to_owned())]);
    let interest = Interest { api: "kv", is_long_poll: true, ranges, selection: Selection::ALL };
    let connection = TrackedConnection::open(&Arc::default(), None);
    let register = || table.register(interest, Some(Revision(after)), Revision(0));
    RequestTrace::new(&connection, b"curl", b"").enter(register)
}

fn listed(table: &WatcherTable) -> Vec<(u64, u64, bool)> {
    let mut all = Vec::new();
    table.for_each(|it| all.push((it.watcher.id, it.watcher.sent().0, it.ended.is_some())));
    all
}

#[test]
fn a_poll_takes_over_only_its_own_entry() {
    let table = Arc::new(WatcherTable::new(32 << 20));
    for mut guard in [poll(&table, "/a", 5), poll(&table, "/a", 9)] {
        guard.complete();
    }
    assert_eq!(listed(&table), [(1, 5, true), (2, 9, true)]);
    let _next = poll(&table, "/a", 10);
    assert_eq!(listed(&table), [(1, 5, true), (2, 10, false)]);
    table.expire(Instant::now() + RETENTION);
    assert_eq!(listed(&table), [(2, 10, false)]);
}

#[test]
fn an_abandoned_poll_is_remembered_unless_it_has_a_successor() {
    let table = Arc::new(WatcherTable::new(32 << 20));
    let first = poll(&table, "/a", 5);
    let second = poll(&table, "/a", 5);
    drop(first);
    assert_eq!(listed(&table), [(2, 5, false)]);
    drop(second);
    assert_eq!(listed(&table), [(2, 5, true)]);
}

#[test]
fn a_poll_ends_when_its_client_closes_the_connection() {
    let table = Arc::new(WatcherTable::new(32 << 20));
    let first = poll(&table, "/a", 5);
    let closed = *first.watcher().unwrap().half_closed.get_or_init(Instant::now);
    assert_eq!(listed(&table), [(1, 5, true)]);
    let second = poll(&table, "/a", 5);
    assert_eq!(listed(&table), [(2, 5, false)]);
    second.watcher().unwrap().half_closed.set(closed).unwrap();
    let started = second.watcher().unwrap().started;
    drop((first, second));
    table.for_each(|entry| assert_eq!(entry.ended, Some(started)));
}

#[test]
fn memory_is_bounded_and_the_loss_is_reported() {
    let table = Arc::new(WatcherTable::new(32 << 20));
    assert!(!table.is_incomplete(Instant::now()));
    (0..40).for_each(|n| drop(poll(&table, &format!("{n:>50000}").repeat(20), 1)));
    assert_eq!(listed(&table).len(), 33);
    assert!(table.is_incomplete(Instant::now()));
    assert!(!table.is_incomplete(Instant::now() + RETENTION));
}
