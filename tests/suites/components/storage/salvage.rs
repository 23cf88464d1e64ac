//! Reading a member's data directory up to a revision or an index.

use std::path::Path;

use callboard::command::{AuthChange, Command, Proposal, ProposalId, V3Command, V3Op, V3Put};
use callboard::storage::{
    current_entry::CurrentEntry,
    cutoff::ReplayLimit,
    data_dir::DataDir,
    mvcc::{Member, State, codec},
    salvage,
    sim_disk::SimDisk,
    state_file,
    wal::{Entry, HardState, SnapshotMark, WalBatch},
};
use callboard::types::{Index, LeaseId, MemberId, Revision, Term, UnixNanos};
use test_drivers::storage::start::start;
use test_drivers::storage::{ROOT, shared, snap_dir, wal_meta};

fn initial() -> State {
    State::bootstrap(vec![Member { id: wal_meta().member_id, ..Member::default() }])
}

fn entry(index: u64, term: u64, op: V3Op) -> Entry {
    let command = Command::V3(V3Command { caller: None, op });
    let proposal = Proposal { id: ProposalId(1), member: MemberId(7), time: UnixNanos(1), command };
    let data = rmp_serde::to_vec(&proposal).unwrap().into();
    Entry { index: Index(index), term: Term(term), data, ..Entry::default() }
}

fn put(key: &'static str, lease: i64) -> V3Op {
    V3Op::Put(V3Put { key: key.into(), lease: LeaseId(lease), ..V3Put::default() })
}

/// Returns the entries from index 2 on.
fn log() -> Vec<Entry> {
    let ops = [
        put("a", 0), // index 2, revision 2
        V3Op::LeaseGrant { id: LeaseId(1), ttl: 60 },
        V3Op::LeaseGrant { id: LeaseId(2), ttl: 60 },
        put("b", 1), // index 5, revision 3
        put("c", 2),
        V3Op::LeaseExpire { leases: vec![LeaseId(1), LeaseId(2)], term: Term(2) }, // revision 6
        V3Op::Auth(AuthChange::RoleAdd { name: "role".to_owned() }),
        put("d", 0), // index 9, revision 7
    ];
    ops.into_iter().zip(2..).map(|(op, index)| entry(index, 2, op)).collect()
}

fn state_at(index: u64) -> State {
    let mut state = initial();
    for entry in &log()[..index as usize - 1] {
        state.apply(entry.index, entry.term, Some(&Proposal::decode(&entry.data).unwrap()));
    }
    state
}

/// Writes a member with these snapshots whose log is committed up to index 7. `last` is appended.
fn member(snapshots: &[u64], last: Option<&WalBatch<'_>>) -> SimDisk {
    let disk = SimDisk::new();
    let (_, mut wal) = start(&disk, initial).unwrap();
    let overwritten = [entry(2, 1, put("lost", 0))];
    wal.append(&WalBatch { entries: &overwritten, ..WalBatch::default() }).unwrap();
    for entry in log() {
        let commit = entry.index.min(Index(7));
        let hard_state = Some(HardState { term: Term(2), commit, ..HardState::default() });
        wal.append(&WalBatch { snapshot_mark: None, entries: &[entry], hard_state }).unwrap();
    }
    if let Some(batch) = last {
        wal.append(batch).unwrap();
    }
    wal.sync().unwrap();
    for state in snapshots.iter().map(|&index| state_at(index)) {
        let meta = state_file::meta_of(&state, wal_meta().cluster_id, wal_meta().member_id);
        state_file::save(&shared(&disk), &snap_dir(), &meta, &state).unwrap();
    }
    disk
}

/// Checks the index of the result, which is `None` for an error, and a part of the message.
#[track_caller]
fn check(disk: &SimDisk, limit: ReplayLimit, index: Option<u64>, expected: &str) {
    let (digest, text) = match salvage::load(&shared(disk), Path::new(ROOT), None, limit) {
        Ok(loaded) => (Some(codec::digest(&loaded.state)), loaded.notice_lines()),
        Err(error) => (None, error.to_string()),
    };
    assert_eq!(digest, index.map(|index| codec::digest(&state_at(index))), "{limit}: {text}");
    assert!(text.contains(expected), "{limit}: {text}");
    assert!(CurrentEntry::get().is_none());
}

fn revision(revision: u64) -> ReplayLimit {
    ReplayLimit::Revision(Revision(revision))
}

fn before(index: u64) -> ReplayLimit {
    ReplayLimit::BeforeIndex(Index(index))
}

#[test]
fn the_result_depends_on_the_limit_and_not_on_the_snapshots() {
    for snapshots in [&[1][..], &[1, 3, 7]] {
        let disk = member(snapshots, None);
        for (limit, index, text) in [
            (
                revision(2),
                Some(4),
                "5 to 9: lease expiry (1), user or role change (1), v3 put (3);",
            ),
            (before(3), Some(2), "left out log entries 3 to 9"),
            (before(8), Some(7), "revoked access may work again"),
            (revision(6), Some(8), "left out log entry 9: v3 put (1);"),
            (revision(7), Some(9), "included log entries 8 to 9"),
            (before(10), Some(9), "left out nothing"),
            (revision(5), None, "from revision 4 to 6"),
            (revision(8), None, "ends at index 9 with revision 7"),
            (before(11), None, "ends at index 9 with revision 7"),
        ] {
            check(&disk, limit, index, text);
        }
    }
}

#[test]
fn a_limit_before_the_usable_snapshots_is_rejected() {
    check(&member(&[5, 7], None), revision(2), None, "has revision 3 and index 5");
    let snapshot_mark = Some(SnapshotMark { index: Index(9), term: Term(2), installed: true });
    let installed = member(&[1, 9], Some(&WalBatch { snapshot_mark, ..WalBatch::default() }));
    check(&installed, revision(6), None, "has revision 7 and index 9");
}

#[test]
fn an_unsupported_entry_can_be_left_out_but_not_skipped() {
    let entries = [Entry { data: "?".into(), ..entry(10, 2, put("e", 0)) }];
    let disk = member(&[1], Some(&WalBatch { entries: &entries, ..WalBatch::default() }));
    check(&disk, revision(7), Some(9), "unsupported command (1)");
    check(&disk, before(11), None, "does not support");
}

#[test]
fn the_directory_of_a_running_member_is_rejected() {
    let disk = member(&[1], None);
    let _running = DataDir::open(&disk, Path::new(ROOT), None).unwrap();
    check(&disk, revision(2), None, "in use");
}
