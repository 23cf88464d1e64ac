//! Forces members on a simulated disk.

use std::path::Path;

use callboard_common::replica::replica_id;

use super::*;
use crate::{
    actors::raft_node::{conf_change::entry_of, wal_entry::to_wal},
    command::{
        AlarmKind, ProposalId, TokenHash, TrialChange, TrialCommand, TrialOp, TrialWrite,
        V3Command, V3Op,
    },
    storage::{
        data_dir::DataDir,
        known_peers::init_roster,
        logins::TokenEvent,
        member_init,
        mvcc::{auth::AuthState, codec},
        recovery,
        roster::Roster,
        sim_disk::{Crash, SimDisk},
        test_store::{self, TestStore},
        wal::{Entry, HardState, WalMeta, WalOptions},
    },
    types::{ClusterId, Index, LeaseId, MemberId, Revision, Term, TrialId},
};

const OWN: MemberId = MemberId(1);
const SECOND: u64 = 1_000_000_000;
/// Ten seconds after the start of 2026.
const NOW: UnixNanos = UnixNanos(1_767_225_610 * SECOND);
const FLOOR: Revision = Revision(1_000_000);
const OPTIONS: WalOptions = WalOptions { segment_bytes: 16 << 10, fsync: true };

/// A member whose data is loaded.
struct Survivor {
    disk: Arc<dyn Disk>,
    snapshots: SnapshotDir,
    wal: Wal,
    known_peers: KnownPeers,
    recovered: Recovered,
}

impl Survivor {
    fn open(sim: &SimDisk) -> Survivor {
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let dir = DataDir::open(&*disk, Path::new("/data"), None).unwrap();
        let snapshots = SnapshotDir::new(Arc::clone(&disk), dir.snap());
        let no_snapshot = |_: &WalMeta| panic!("there is no snapshot");
        let (recovered, wal) =
            recovery::recover(&disk, dir.wal(), &snapshots, OPTIONS, no_snapshot, |_| {}).unwrap();
        let known_peers = KnownPeers::open(&disk, &dir).unwrap();
        Survivor { disk, snapshots, wal, known_peers, recovered }
    }

    fn force(&mut self, now: UnixNanos) -> Result<(), ForceError> {
        let Survivor { disk, snapshots, wal, known_peers, recovered } = self;
        force(recovered, MemberFiles { disk, snapshots, wal, known_peers }, now)
    }
}

/// Returns a store of the voters 1 to 3, which has the key `a`.
fn three_voters() -> TestStore {
    let member = |id| Member { id: MemberId(id), ..Member::default() };
    let mut store = TestStore { state: State::bootstrap((1..=3).map(member).collect()) };
    store.put("a", "1");
    store
}

/// Returns the disk of a member that has `state`, and has never run.
fn disk_of_new_member(state: &State) -> SimDisk {
    let sim = SimDisk::new();
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    let dir = DataDir::open(&*disk, Path::new("/data"), None).unwrap();
    let voters = state.membership().voters().collect();
    let meta = WalMeta { cluster_id: ClusterId(7), member_id: OWN, voters, learners: Vec::new() };
    member_init::init_member(&disk, &dir, meta, state, OPTIONS).unwrap();
    sim
}

/// Returns the disk of a member that has `state`, and then these uncommitted commands.
fn disk_with(state: &State, tail: Vec<Command>) -> SimDisk {
    let (sim, term, commit) = (disk_of_new_member(state), Term(2), state.applied_index);
    let entries = (commit.0 + 1..).zip(tail).map(|(index, command)| {
        let is_membership = matches!(command, Command::Members(_));
        let proposal = Proposal { id: ProposalId(index), member: OWN, time: NOW, command };
        let entry = entry_of(rmp_serde::to_vec(&proposal).unwrap().into(), is_membership);
        Entry { term, index: Index(index), ..to_wal(entry) }
    });
    let entries: Vec<Entry> = entries.collect();
    let hard_state = Some(HardState { term, commit, ..HardState::default() });
    let mut wal = Survivor::open(&sim).wal;
    wal.append(&WalBatch { snapshot_mark: None, entries: &entries, hard_state }).unwrap();
    wal.sync().unwrap();
    sim
}

/// Forces the member, and checks that a restart after a power failure yields the same state.
fn forced(sim: &SimDisk, now: UnixNanos) -> TestStore {
    let mut survivor = Survivor::open(sim);
    survivor.force(now).unwrap();
    let state = survivor.recovered.state.clone();
    drop(survivor);
    sim.crash(Crash::LoseAll);
    let restarted = Survivor::open(sim).recovered;
    assert_eq!(codec::digest(&restarted.state), codec::digest(&state));
    assert!(restarted.entries.is_empty() && state.membership().voters().eq([OWN]));
    assert_eq!(state.members().len(), 1);
    TestStore { state }
}

fn put(key: &str) -> Command {
    Command::V3(V3Command { caller: None, op: V3Op::Put(test_store::put(key, "2")) })
}

fn add_learner(id: MemberId) -> Command {
    let peer_urls = vec![format!("http://{id:x}:2380")];
    Command::Members(MemberChange::Add { id, peer_urls, learner: true, learners_max: None })
}

#[test]
fn a_crash_at_any_step_leaves_the_old_cluster_or_the_whole_new_one() {
    let original = disk_with(&three_voters().state, vec![put("b")]);
    let mut outcomes = [0; 2];
    for step in 0.. {
        let mut is_finished = false;
        let (random, torn) = (Crash::Random { seed: step }, Crash::Torn { seed: step });
        for crash in [Crash::Process, Crash::LoseAll, Crash::KeepAll, random, torn] {
            let sim = original.fork();
            let mut survivor = Survivor::open(&sim);
            sim.stop_at(sim.steps() + step);
            is_finished = survivor.force(NOW).is_ok();
            drop(survivor);
            sim.crash(crash);
            let Recovered { state, entries, .. } = Survivor::open(&sim).recovered;
            let found = (state.members().len(), state.revision, entries.len());
            let is_forced = found == (1, FLOOR, 0);
            let is_unchanged = found == (3, Revision(2), 1) && !is_finished;
            assert!(is_forced || is_unchanged, "step {step}: {found:?}");
            outcomes[usize::from(is_forced)] += 1;
            assert_eq!(forced(&sim, UnixNanos(NOW.0 + SECOND)).read("a..", 0), "a=1 b=2");
        }
        if is_finished {
            break;
        }
    }
    assert!(outcomes.iter().all(|count| *count > 5), "{outcomes:?}");
}

#[test]
fn every_forced_startup_raises_the_revision_and_compacts() {
    let sim = disk_with(&three_voters().state, Vec::new());
    for (now, expected) in [
        (NOW, FLOOR.0),
        (UnixNanos(NOW.0 + SECOND), 1_100_000),
        (NOW, 1_001_100_000), // the clock was set back
    ] {
        let state = forced(&sim, now).state;
        assert_eq!([state.revision, state.compacted], [Revision(expected); 2]);
    }
}

#[test]
fn no_user_or_alarm_prevents_the_raise() {
    let mut store = three_voters();
    store.grant(5).unwrap();
    store.put_on("leased", 5).unwrap();
    for (member, kind) in [(OWN, AlarmKind::Corrupt), (MemberId(2), AlarmKind::NoSpace)] {
        store.apply(Command::Alarm { member, kind, raised: true });
    }
    store.state.auth = Arc::new(AuthState::secured());
    let forced = forced(&disk_with(&store.state, Vec::new()), NOW);
    assert_eq!(forced.state.revision, FLOOR);
    assert_eq!(**forced.state.auth(), **store.state.auth());
    assert!(forced.state.alarms().iter().eq(&[(OWN, AlarmKind::Corrupt)]));
    assert!(forced.state.leases().map(|lease| lease.id).eq([LeaseId(5)]));
    assert_eq!(forced.attached(5), ["leased"]);
}

#[test]
fn membership_changes_in_the_tail_cost_no_write() {
    let replica = MemberId(replica_id(1 << 32));
    let own_removal = Command::Members(MemberChange::Remove { id: OWN });
    let sim = disk_with(&three_voters().state, vec![add_learner(replica), own_removal, put("b")]);
    let store = forced(&sim, NOW);
    assert_eq!(store.read("a..", 0), "a=1 b=2");
    assert_eq!(*store.state.membership().removed(), [MemberId(2), MemberId(3), replica].into());
    assert_eq!(Survivor::open(&sim).known_peers.history().orphans, [replica].into());
}

#[test]
fn a_learner_needs_the_entry_that_adds_it() {
    let state = State::bootstrap(vec![Member { id: MemberId(2), ..Member::default() }]);
    let result = Survivor::open(&disk_with(&state, vec![put("b")])).force(NOW);
    assert!(matches!(result, Err(ForceError::NotListed)), "{result:?}");
    let sim = disk_with(&state, vec![put("b"), add_learner(OWN)]);
    assert_eq!(forced(&sim, NOW).read("a..", 0), "b=2");
}

#[test]
fn a_removed_member_and_too_high_a_revision_change_nothing() {
    let (mut removed, mut too_high) = (three_voters(), three_voters());
    removed.apply(Command::Members(MemberChange::Remove { id: OWN }));
    too_high.apply(Command::RaiseRevision { caller: None, revision: Revision((1 << 48) - 9) });
    for (store, is_error) in [(removed, false), (too_high, true)] {
        let sim = disk_with(&store.state, vec![put("b")]);
        let mut survivor = Survivor::open(&sim);
        let steps = sim.steps();
        let result = survivor.force(NOW);
        assert_eq!(matches!(result, Err(ForceError::Revision(_))), is_error, "{result:?}");
        assert_eq!(sim.steps(), steps);
    }
}

#[test]
fn an_open_trial_is_reverted_and_a_revoked_token_stays_revoked() {
    let mut store = three_voters();
    store.apply(Command::RaiseClusterVersionV0_10);
    let put = test_store::put("a", "unconfirmed");
    let writes = vec![TrialWrite { put, is_deletion: false, mod_revision: Revision(2) }];
    let change = TrialChange { writes, keys_max: 9, bytes_max: 999, ..TrialChange::default() };
    let op = TrialOp::Open(change);
    store.apply(Command::Trial(TrialCommand { caller: None, id: TrialId(1), op }));
    assert_eq!(store.read("a", 0), "a=unconfirmed");
    let sim = disk_with(&store.state, vec![Command::RevokeToken { token: TokenHash([7; 32]) }]);
    let mut survivor = Survivor::open(&sim);
    survivor.force(NOW).unwrap();
    let Recovered { state, logins, .. } = survivor.recovered;
    assert!(matches!(logins[..], [TokenEvent::Revocation(_)]), "{logins:?}");
    assert_eq!((state.trials().open().len(), state.compacted), (0, FLOOR));
    assert_eq!(TestStore { state }.read("a", 0), "a=1");
}

#[test]
fn only_data_that_has_just_come_from_etcd_keeps_its_revisions() {
    let state = three_voters().state;
    assert_eq!(forced(&disk_of_new_member(&state), NOW).state.revision, FLOOR);
    let sim = disk_of_new_member(&state);
    let dir = DataDir::open(&sim, Path::new("/data"), None).unwrap();
    let roster = Roster::adopted(state.applied_index, 0);
    init_roster(&sim, &dir, roster).unwrap();
    drop(dir);
    let adopted = forced(&sim, NOW).state;
    assert_eq!((adopted.revision, adopted.compacted), (Revision(2), Revision(0)));
    assert_eq!(forced(&sim, NOW).state.revision, FLOOR);
}
