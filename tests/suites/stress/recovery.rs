//! End-to-end recovery from disk: random proposals written through the WAL writer's engine,
//! snapshots as the Snapshotter saves them, and a crash at some step. The recovered state must
//! match the acknowledged entries, possibly followed by some unacknowledged ones.
//! `CALLBOARD_CRASH_SCALE=10` runs ten times as many seeds.

use std::path::Path;

use callboard::command::{Command, Proposal, ProposalId, V2Command, V2Compare, V2Op, V2Write};
use callboard::storage::mvcc::{State, codec};
use callboard::storage::recovery::{RecentEntries, Recovered, RecoveryError};
use callboard::storage::sim_disk::{Crash, SimDisk};
use callboard::storage::snapshot::SnapshotMeta;
use callboard::storage::state_file;
use callboard::storage::wal::{Entry, EntryType, HardState, SnapshotMark, Wal, WalBatch};
use callboard::types::{ClusterId, Index, MemberId, Revision, Term, UnixNanos};
use test_drivers::storage::start::{self, BatchWriter, snapshot_dir};
use test_drivers::storage::{Failure, scale, shared, snap_dir, wal_meta};
use test_support::{matrix::few_or_all, random::Random};

const SNAPSHOTS_KEPT: usize = 2;

/// A member without Raft that appends entries, commits what is on disk, and saves snapshots.
struct Member {
    disk: SimDisk,
    random: Random,
    writer: Option<BatchWriter>,
    term: Term,
    /// All entries that were ever appended, and the state after each.
    entries: Vec<Entry>,
    states: Vec<State>,
    /// The number of acknowledged entries, and the acknowledged commit index.
    persisted: u64,
    committed: u64,
    snapshots: usize,
    /// Whether startup has ever succeeded.
    started: bool,
}

fn initial_state() -> State {
    State::new(Vec::new())
}

fn start(disk: &SimDisk) -> Result<(Recovered, Wal), Failure> {
    start::start(disk, initial_state)
}

/// Returns the result of a startup in a comparable form.
fn comparable(recovered: &Recovered) -> (Index, u32, Vec<Entry>, HardState) {
    let Recovered { state, entries, hard_state, .. } = recovered;
    (state.applied_index, codec::digest(state), entries.clone(), *hard_state)
}

impl Member {
    fn new(seed: u64) -> Member {
        Member {
            disk: SimDisk::new(),
            random: Random(seed),
            writer: None,
            term: Term(1),
            entries: Vec::new(),
            states: vec![initial_state()],
            persisted: 0,
            committed: 0,
            snapshots: 0,
            started: false,
        }
    }

    /// Recovers, compares the result with the acknowledged entries, and continues from there.
    fn start(&mut self, context: &str) -> Result<(), Failure> {
        let (recovered, wal) = start(&self.disk)?;
        self.check(&recovered, context);
        self.term = Term(self.term.0 + 1);
        let last = recovered.state.applied_index.0 + recovered.entries.len() as u64;
        self.entries.truncate(last as usize);
        self.states.truncate(last as usize + 1);
        let snapshot = recovered.snapshot.map_or(Index(0), |meta| meta.index);
        self.writer = Some(BatchWriter::new(wal, snapshot));
        self.persisted = last; // a start syncs everything that it has read
        self.started = true;
        Ok(())
    }

    fn check(&self, recovered: &Recovered, context: &str) {
        let (applied, digest, entries, hard_state) = comparable(recovered);
        let last = applied.0 + entries.len() as u64;
        assert!(last >= self.persisted, "{context}: {last} of {} acknowledged", self.persisted);
        assert!(last <= self.entries.len() as u64, "{context}: {last} were never written");
        assert!(hard_state.commit.0 >= self.committed, "{context}: the commit index fell");
        assert_eq!(entries, self.entries[applied.0 as usize..last as usize], "{context}");
        assert_eq!(digest, codec::digest(&self.states[applied.0 as usize]), "{context}");
        let RecentEntries { after: (first_after, term), entries: recent } = &recovered.recent;
        assert_eq!(
            recent[..],
            self.entries[first_after.0 as usize..applied.0 as usize],
            "{context}"
        );
        let before = (first_after.0 as usize).checked_sub(1).map(|at| self.entries[at].term);
        assert_eq!(*term, before.unwrap_or_default(), "{context}");
        let mut state = recovered.state.clone();
        for entry in &entries {
            apply(&mut state, entry);
        }
        assert_eq!(codec::digest(&state), codec::digest(&self.states[last as usize]), "{context}");
    }

    fn run(&mut self, operations: u64) -> Result<(), Failure> {
        for _ in 0..operations {
            match self.random.below(12) {
                0..=6 => self.write_batches(1)?,
                7..=9 => {
                    let batches = 1 + self.random.below(4);
                    self.write_batches(batches)?;
                }
                10 => self.writer().engine.mark_synced()?,
                _ => self.snapshot()?,
            }
        }
        Ok(())
    }

    fn writer(&mut self) -> &mut BatchWriter {
        self.writer.as_mut().expect("the member was started")
    }

    /// Writes some batches together and acknowledges them.
    fn write_batches(&mut self, batches: u64) -> Result<(), Failure> {
        let mut hard_state = HardState::default();
        for _ in 0..batches {
            let first = self.entries.len();
            for _ in 0..=self.random.below(4) {
                let entry = self.entry();
                let mut state = self.states[self.entries.len()].clone();
                apply(&mut state, &entry);
                self.entries.push(entry);
                self.states.push(state);
            }
            let commit = Index(self.persisted);
            hard_state = HardState { term: self.term, vote: MemberId(7), commit };
            let entries = self.entries[first..].to_vec();
            self.writer().add(None, entries, hard_state);
        }
        let written = self.writer().write()?;
        assert_eq!(written.persisted, Some(self.writer().batches));
        self.persisted = self.entries.len() as u64;
        self.committed = hard_state.commit.0;
        Ok(())
    }

    /// Saves a snapshot of a random state since the last one, as the Snapshotter does.
    fn snapshot(&mut self) -> Result<(), Failure> {
        let newest = snapshot_dir(&self.disk).list()?.first().map_or(0, |name| name.index.0);
        if self.persisted == newest {
            return Ok(());
        }
        let index = newest + 1 + self.random.below(self.persisted - newest);
        let state = &self.states[index as usize];
        let term = self.entries[index as usize - 1].term;
        let meta = SnapshotMeta {
            cluster_id: wal_meta().cluster_id,
            index: Index(index),
            term,
            revision: state.revision,
            state_version: state_file::STATE_VERSION,
            ..SnapshotMeta::default()
        };
        state_file::save(&shared(&self.disk), &snap_dir(), &meta, state)?;
        let oldest =
            snapshot_dir(&self.disk).retain(SNAPSHOTS_KEPT)?.expect("one was just written");
        let mark = SnapshotMark { index: meta.index, term, installed: false };
        self.writer().engine.snapshotted(mark, oldest.index)?;
        self.snapshots += 1;
        Ok(())
    }

    fn entry(&mut self) -> Entry {
        let index = Index(self.entries.len() as u64 + 1);
        let mut data = Vec::new();
        if self.random.below(20) > 0 {
            let proposal = self.proposal(index);
            data = rmp_serde::to_vec(&proposal).expect("plain data");
        }
        let (term, entry_type) = (self.term, EntryType::Normal);
        Entry { term, index, entry_type, data: data.into(), context: <_>::default() }
    }

    fn proposal(&mut self, index: Index) -> Proposal {
        let state = &self.states[index.0 as usize - 1];
        let random = &mut self.random;
        let path = ["/a", "/a/b", "/a/b/c", "/d", "/d/_e", "/f"][random.below(6) as usize];
        let value = vec![b'v'; random.below(900) as usize];
        let ttl = (random.below(3) == 0).then(|| random.below(100));
        let write = V2Write { value: value.into(), ttl, ..V2Write::default() };
        let prev_index = state.key(path.as_bytes()).map_or(1, |key| key.mod_revision.0);
        let compare = V2Compare { prev_value: Vec::new(), prev_index };
        let leases = state.leases().take(2).map(|lease| lease.id).collect();
        let revisions_back = random.below(5);
        let op = match random.below(12) {
            0..=3 => V2Op::Set(write),
            4 => V2Op::Set(V2Write { dir: true, value: <_>::default(), ..write }),
            5 => V2Op::Create(write),
            6 => V2Op::CreateInOrder(write),
            7 => V2Op::Update(write),
            8 => V2Op::CompareAndSwap { compare, write },
            _ => V2Op::Delete { dir: true, recursive: true },
        };
        let v2 = Command::V2(V2Command { path: path.into(), op, caller: None });
        let command = match random.below(12) {
            0 => Command::Expire { leases },
            1 => Command::Compact {
                revision: Revision(state.revision.0.saturating_sub(revisions_back)),
            },
            _ => v2,
        };
        let time = UnixNanos(1_700_000_000_000_000_000 + index.0);
        Proposal { id: ProposalId(index.0), member: MemberId(7), time, command }
    }

    fn crash(&mut self) -> Crash {
        let seed = self.random.below(1 << 32);
        match self.random.below(6) {
            0 => Crash::Process,
            1 => Crash::LoseAll,
            2 => Crash::KeepAll,
            3 => Crash::Torn { seed },
            _ => Crash::Random { seed },
        }
    }
}

fn apply(state: &mut State, entry: &Entry) {
    let proposal: Option<Proposal> =
        (!entry.data.is_empty()).then(|| rmp_serde::from_slice(&entry.data).expect("as written"));
    state.apply(entry.index, entry.term, proposal.as_ref());
}

#[test]
fn startup_recovers_exactly_the_acknowledged_entries() {
    let (mut starts, mut snapshots, mut entries, mut tails) = (0, 0, 0, 0);
    for seed in 0..few_or_all(60, 150) * scale() {
        let mut member = Member::new(seed);
        for run in 0..6 {
            let context = format!("seed {seed}, life {run}");
            // Crashes at a random step, during or after startup.
            let steps = if member.random.below(4) == 0 { 20 } else { 400 };
            member.disk.stop_at(member.disk.steps() + member.random.below(steps));
            let result = member.start(&context).and_then(|()| member.run(40));
            member.writer = None;
            let crash = member.crash();
            let context = format!("{context}: {crash:?} after {result:?}");
            member.disk.crash(crash);
            member.disk.heal();

            let (recovered, wal) = start(&member.disk).unwrap_or_else(|e| panic!("{context}: {e}"));
            member.check(&recovered, &context);
            tails += u64::from(recovered.report.torn.is_some());
            drop(wal);
            // The next startup must find the same state, without any write in between.
            member.disk.crash(Crash::LoseAll);
            let (second, _) =
                start(&member.disk).unwrap_or_else(|e| panic!("{context}, again: {e}"));
            assert_eq!(comparable(&second), comparable(&recovered), "{context}, again");
            starts += 2;
        }
        snapshots += member.snapshots;
        entries += member.entries.len();
    }
    eprintln!("{starts} starts, {entries} entries, {snapshots} snapshots, {tails} torn tails");
    assert!(
        snapshots > few_or_all(40, 100) && tails > few_or_all(1, 5),
        "{snapshots} snapshots, {tails} torn tails"
    );
}

#[test]
fn startup_falls_back_from_a_corrupt_snapshot() {
    let (mut fallbacks, mut rejected) = (0, 0);
    for seed in 0..few_or_all(50, 100) * scale() {
        let mut member = Member::new(seed);
        member.start("empty").unwrap();
        member.run(120).unwrap();
        member.writer().engine.mark_synced().unwrap();
        member.writer = None;
        let names = snapshot_dir(&member.disk).list().unwrap();
        let &[newest, older] = &names[..] else { continue };
        let flip_bit = |disk: &SimDisk, path: &Path, random: &mut Random| {
            disk.corrupt(path, |bytes| {
                let at = random.below(bytes.len() as u64) as usize;
                bytes[at] ^= 1 << random.below(8);
            });
        };
        // Makes renamed and removed files durable, so that the flipped bit is the only fault.
        member.disk.crash(Crash::KeepAll);

        flip_bit(&member.disk, &newest.path(&snap_dir()), &mut member.random);
        let (recovered, _) = start(&member.disk).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        member.check(&recovered, &format!("seed {seed}"));
        assert_eq!(recovered.snapshot.as_ref().map(SnapshotMeta::name), Some(older));
        let invalid: Vec<_> = recovered.invalid.iter().map(|invalid| invalid.name).collect();
        assert_eq!(invalid, [newest], "seed {seed}");
        assert_eq!(
            snapshot_dir(&member.disk).list().unwrap(),
            [older],
            "the corrupt snapshot is renamed"
        );
        fallbacks += 1;

        member.disk.crash(Crash::KeepAll);
        flip_bit(&member.disk, &older.path(&snap_dir()), &mut member.random);
        match start(&member.disk) {
            Ok((recovered, _)) => {
                // Possible only in short runs, where the log still has its first entry.
                assert_eq!(recovered.snapshot, None, "seed {seed}");
                member.check(&recovered, &format!("seed {seed}"));
            }
            Err(error) => {
                let message = error.to_string();
                assert!(message.contains(&older.file_name()), "seed {seed}: {message}");
                assert_eq!(
                    snapshot_dir(&member.disk).list().unwrap(),
                    [older],
                    "a failed startup changes nothing"
                );
                rejected += 1;
            }
        }
    }
    eprintln!("{fallbacks} fell back, {rejected} rejected");
    let least = few_or_all(20, 50);
    assert!(fallbacks > least && rejected > least, "{fallbacks} fell back, {rejected} rejected");
}

/// After a snapshot is installed, the log begins at that snapshot. If the snapshot is corrupt, the
/// log alone is useless.
#[test]
fn a_log_without_its_installed_snapshot_is_rejected() {
    let disk = SimDisk::new();
    let (_, mut wal) = start(&disk).unwrap();
    let mut state = initial_state();
    (state.applied_index, state.applied_term) = (Index(5), Term(2));
    let meta = state_file::meta_of(&state, wal_meta().cluster_id, wal_meta().member_id);
    state_file::save(&shared(&disk), &snap_dir(), &meta, &state).unwrap();
    let installed = SnapshotMark { index: Index(5), term: Term(2), installed: true };
    let entry = Entry { term: Term(2), index: Index(6), ..Entry::default() };
    let hard_state = HardState { term: Term(2), vote: MemberId(1), commit: Index(6) };
    wal.append(&WalBatch {
        snapshot_mark: Some(installed),
        entries: &[entry],
        hard_state: Some(hard_state),
    })
    .unwrap();
    wal.sync().unwrap();
    wal.mark_synced().unwrap();
    drop(wal);
    disk.crash(Crash::LoseAll);
    disk.corrupt(&meta.name().path(&snap_dir()), |bytes| bytes[40] ^= 1);
    let rejected = start(&disk).map(|_| ()).unwrap_err();
    let names_file = rejected.to_string().contains(&meta.name().file_name());
    assert!(names_file && matches!(rejected, Failure::Recovery(_)), "{rejected}");
}

/// This happens if one member's `wal-dir` is given to another.
#[test]
fn a_log_of_another_cluster_is_rejected() {
    let disk = SimDisk::new();
    drop(start(&disk).unwrap());
    let state = initial_state();
    let meta = state_file::meta_of(&state, ClusterId(99), MemberId(1));
    state_file::save(&shared(&disk), &snap_dir(), &meta, &state).unwrap();
    let rejected = start(&disk).map(|_| ()).unwrap_err();
    let is_reported = matches!(rejected, Failure::Recovery(RecoveryError::OtherCluster { .. }));
    assert!(is_reported && rejected.to_string().contains("wal-dir"), "{rejected}");
}
