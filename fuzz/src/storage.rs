//! Fuzzes the parsers for on-disk data, some of which may come from another member: WAL segments,
//! snapshot files and their state, etcd databases, and the proposals in log entries.

use std::{collections::BTreeMap, ops::ControlFlow, path::Path, sync::Arc};

use bytes::Bytes;
use callboard::{
    command::{
        Command, MemberChange, Proposal, ProposalId, V2Command, V2Compare, V2Op, V2Write,
        V3Command, V3Op, V3Put,
    },
    storage::{
        bolt::{self, Database},
        etcd_db,
        frame::{self, Salt},
        mvcc::{Member, State, codec},
        sim_disk::SimDisk,
        snapshot::{SnapshotMeta, SnapshotReader, SnapshotWriter},
        wal::{Entry, HardState, Wal, WalBatch, WalMeta, WalOptions, WalReplay},
    },
    types::{ClusterId, Index, LeaseId, MemberId, Revision, Term, UnixNanos},
};
use keyspace_test::generator::Generator;

use super::{Input, chunk, chunks};

const DIR: &str = "/wal";
const FIRST_SEGMENT: &str = "/wal/0000000000000000-0000000000000001.wal";

fn meta() -> WalMeta {
    let members = vec![MemberId(2)];
    WalMeta { cluster_id: ClusterId(1), member_id: MemberId(2), voters: members, learners: vec![] }
}

fn append_frame(out: &mut Vec<u8>, kind: u8, version: u8, payload: &[u8], salt: Salt) {
    let start = frame::begin(out);
    out.extend_from_slice(payload);
    frame::finish(out, start, kind.max(1), version, salt, start as u64);
}

/// The first byte selects how the rest is interpreted: as a raw segment, or as payloads to be
/// wrapped in frames with valid checksums, with or without batches.
pub fn wal(data: &[u8]) {
    let mut input = Input(data);
    let file = match input.byte() % 3 {
        0 => input.0.to_vec(),
        mode => segment(&mut input, mode == 2),
    };
    let disk = SimDisk::new();
    disk.put(Path::new(FIRST_SEGMENT), &file);
    let options = WalOptions { segment_bytes: 4096, fsync: true };
    let replay = WalReplay::open(Arc::new(disk), Path::new(DIR), options, Index(0), Term(0));
    let Ok(mut replay) = replay else { return };
    while let Ok(Some(_)) = replay.next() {}
    if let Ok((mut wal, report)) = replay.finish() {
        let entry =
            Entry { term: Term(u64::MAX - 1), index: report.last_index.next(), ..Entry::default() };
        _ = wal.append(&WalBatch { entries: &[entry], ..WalBatch::default() });
    }
}

/// Splits the log into sectors and adds the checksums of the first segment.
fn add_sector_checksums(log: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for (sector, bytes) in log.chunks(508).enumerate() {
        file.extend_from_slice(bytes);
        file.resize((sector + 1) * 512 - 4, 0);
        let check = crc32c::crc32c(&[[0; 8], (sector as u64).to_le_bytes()].concat());
        file.extend_from_slice(&((check | 1 << 31) & 0xffff_0000).to_le_bytes());
    }
    file
}

fn segment(input: &mut Input<'_>, in_batches: bool) -> Vec<u8> {
    let head = (meta(), 0u64, Index(1), HardState::default(), 0u64);
    let mut file = Vec::new();
    let payload = rmp_serde::to_vec(&head).expect("serializable values");
    append_frame(&mut file, 1, 1, &payload, Salt::new(&[0, 1]));
    let salt = Salt::new(&[1, 2, 0]);
    while !input.is_empty() {
        file.resize(file.len().next_multiple_of(508), 0);
        let (kind, version) = (input.byte() % 8, 1 + input.byte() / 250);
        let payload = input.chunk();
        if !in_batches {
            append_frame(&mut file, kind, version, payload, salt);
            continue;
        }
        let synced = file.len() as u64;
        let len = (payload.len() + frame::HEADER_LEN) as u64;
        let start = [&[0x92, 0xcf][..], &synced.to_be_bytes(), &[0xcf], &len.to_be_bytes()];
        append_frame(&mut file, 5, 1, &start.concat(), salt);
        append_frame(&mut file, kind, version, payload, salt);
    }
    add_sector_checksums(&file)
}

pub fn wal_seeds() -> Vec<Vec<u8>> {
    let disk = SimDisk::new();
    disk.put(Path::new("/wal/x"), b"");
    let options = WalOptions { segment_bytes: 2048, fsync: true };
    let entries: Vec<Entry> = (1..4)
        .map(|at| Entry {
            term: Term(1),
            index: Index(at),
            data: Bytes::from_static(b"some data"),
            ..Entry::default()
        })
        .collect();
    let hard_state = HardState { term: Term(1), vote: MemberId(2), commit: Index(2) };
    let wal = Wal::create(Arc::new(disk.clone()), Path::new(DIR), meta(), options);
    let mut wal = wal.expect("an empty disk");
    let batch = WalBatch { entries: &entries, hard_state: Some(hard_state), ..WalBatch::default() };
    wal.append(&batch).and_then(|()| wal.sync()).expect("a disk without failures");
    let file = disk.contents(Path::new(FIRST_SEGMENT)).expect("the segment exists");
    let encoded = |value: &Entry| rmp_serde::to_vec(value).expect("serializable values");
    let mut batches = vec![2];
    for entry in &entries {
        batches.extend([&[2, 0][..], &chunk(encoded(entry))].concat());
    }
    let hard_state = rmp_serde::to_vec(&hard_state).expect("serializable values");
    batches.extend([&[3, 0][..], &chunk(hard_state)].concat());
    batches.extend([&[4, 0][..], &chunk([0x93, 1, 1, 0xc2])].concat());
    let end = [&[1, 6, 0][..], &chunk([0x91, 1])].concat();
    vec![[&[0], &file[..]].concat(), batches, end]
}

const SNAPSHOT_META: SnapshotMeta = SnapshotMeta {
    cluster_id: ClusterId(1),
    member_id: MemberId(2),
    term: Term(1),
    index: Index(5),
    conf_state: callboard::storage::snapshot::ConfState {
        voters: Vec::new(),
        learners: Vec::new(),
        voters_outgoing: Vec::new(),
        learners_next: Vec::new(),
        auto_leave: false,
    },
    revision: Revision(3),
    state_version: 1,
};

/// The first byte selects how the rest is interpreted: as a raw file, as frame payloads, or as
/// state records.
pub fn snapshot(data: &[u8]) {
    let mut input = Input(data);
    let mode = input.byte() % 3;
    if mode == 2 {
        let mut loader = codec::Loader::default();
        while !input.is_empty() {
            if loader.push(input.chunk()).is_err() {
                return;
            }
        }
        if let Ok(state) = loader.finish() {
            check_round_trip(&state);
        }
        return;
    }
    let name = SNAPSHOT_META.name();
    let file = if mode == 0 {
        input.0.to_vec()
    } else {
        let mut file = Vec::new();
        let head = rmp_serde::to_vec(&SNAPSHOT_META).expect("serializable values");
        append_frame(&mut file, 1, 1, &head, Salt::new(&[1, 5]));
        while !input.is_empty() {
            let (kind, version) = (input.byte() % 5, 1 + input.byte() / 250);
            append_frame(&mut file, kind, version, input.chunk(), Salt::new(&[1, 1, 5]));
        }
        file
    };
    let (disk, path) = (SimDisk::new(), name.path(Path::new("/snap")));
    disk.put(&path, &file);
    let Ok(mut reader) = SnapshotReader::open(&disk, &path) else { return };
    let mut loader = codec::Loader::default();
    while let Ok(Some(record)) = reader.next() {
        if loader.push(record).is_err() {
            return;
        }
    }
    if let Ok(state) = loader.finish() {
        check_round_trip(&state);
    }
}

/// Checks that a loaded state can be encoded and loaded again.
pub(super) fn check_round_trip(state: &State) {
    let mut loader = codec::Loader::default();
    codec::encode(state, |record| loader.push(record)).expect("records that were just encoded");
    let loaded = loader.finish().expect("a complete snapshot");
    assert_eq!(codec::digest(&loaded), codec::digest(state), "the loaded state must be the same");
}

pub fn snapshot_seeds() -> Vec<Vec<u8>> {
    let state = sample_state();
    let disk = SimDisk::new();
    disk.put(Path::new("/snap/x"), b"");
    let writer = SnapshotWriter::create(Arc::new(disk.clone()), Path::new("/snap"), &SNAPSHOT_META);
    let mut writer = writer.expect("an empty disk");
    let mut records = vec![2];
    codec::encode(&state, |record| {
        records.extend(chunk(record));
        writer.push(record)
    })
    .expect("a disk without failures");
    writer.finish().expect("a disk without failures");
    let path = SNAPSHOT_META.name().path(Path::new("/snap"));
    let file = disk.contents(&path).expect("the snapshot exists");
    let frames = [&[1, 2, 0][..], &chunk(b"\x93\x01\x02\x03"), &[3, 0], &chunk([0x94, 0, 1, 2, 3])];
    vec![[&[0], &file[..]].concat(), frames.concat(), records]
}

/// The buckets of an etcd database, in order.
const BUCKETS: [&str; 7] = ["auth", "authRoles", "authUsers", "callboard", "key", "lease", "meta"];

/// The first byte selects how the rest is interpreted: as a raw file, or as bucket contents to be
/// stored in a valid file.
pub fn etcd_db(data: &[u8]) {
    let mut input = Input(data);
    let file = if input.byte() % 2 == 0 { input.0.to_vec() } else { database(&mut input) };
    let (disk, path) = (SimDisk::new(), Path::new("/db"));
    disk.put(path, &file);
    let time = UnixNanos(1_800_000_000_000_000_000);
    if let Ok(loaded) = etcd_db::load(&disk, path, time) {
        check_round_trip(&loaded.state);
    }
}

fn database(input: &mut Input<'_>) -> Vec<u8> {
    let mut buckets = BTreeMap::<&str, BTreeMap<&[u8], &[u8]>>::new();
    while !input.is_empty() {
        let name = BUCKETS[usize::from(input.byte()) % BUCKETS.len()];
        let (key, value) = (input.chunk(), input.chunk());
        buckets.entry(name).or_default().insert(key, value);
    }
    database_of(&buckets)
}

/// Returns a valid database file with these buckets.
pub fn database_of(buckets: &BTreeMap<&'static str, BTreeMap<&[u8], &[u8]>>) -> Vec<u8> {
    let mut file = Vec::new();
    let written = bolt::write(
        |writer| {
            buckets.iter().try_for_each(|(name, items)| {
                writer.bucket(name, |bucket| items.iter().try_for_each(|(k, v)| bucket.put(k, v)))
            })
        },
        &mut |bytes| {
            file.extend_from_slice(bytes);
            ControlFlow::Continue(())
        },
    );
    assert!(written.is_continue());
    file
}

pub fn etcd_db_seeds() -> Vec<Vec<u8>> {
    let (mut file, state) = (vec![0], sample_state());
    let sum = etcd_db::export(&SNAPSHOT_META, &state, |bytes| {
        file.extend_from_slice(bytes);
        ControlFlow::Continue(())
    });
    assert!(sum.is_some());
    let (disk, path) = (SimDisk::new(), Path::new("/db"));
    disk.put(path, &file[1..]);
    let database = Database::open(&disk, path).expect("a database that was just written");
    let items = |with_callboard: bool| {
        let mut items = vec![1];
        for (at, name) in
            BUCKETS.iter().enumerate().filter(|(_, name)| with_callboard || **name != "callboard")
        {
            let visited = database.visit(name, |item| {
                items.extend(chunks(&[at as u8], [item.key, item.value]));
                Ok::<_, bolt::BoltError>(())
            });
            assert!(visited.is_ok());
        }
        items
    };
    vec![items(true), items(false), file]
}

fn sample_state() -> State {
    let mut state = initial_state();
    for (at, command) in commands().into_iter().enumerate() {
        state.apply(next_index(&state), Term(1), Some(&proposal(at as u64, command)));
    }
    state
}

fn initial_state() -> State {
    let url = |port: u16| vec![format!("http://127.0.0.1:{port}")];
    let member = |id| Member {
        id: MemberId(id),
        name: format!("n{id}"),
        peer_urls: url(id as u16),
        client_urls: Vec::new(),
        learner: false,
    };
    State::bootstrap(vec![member(1), member(2)])
}

fn next_index(state: &State) -> Index {
    state.applied_index.next()
}

fn proposal(id: u64, command: Command) -> Proposal {
    let time = UnixNanos(1_800_000_000_000_000_000 + id);
    Proposal { id: ProposalId(id), member: MemberId(1), time, command }
}

fn commands() -> Vec<Command> {
    let v2 = |path: &str, op| {
        Command::V2(V2Command { path: path.as_bytes().to_vec(), op, caller: None })
    };
    let write = |value: &'static str, ttl| V2Write {
        value: Bytes::from_static(value.as_bytes()),
        ttl,
        ..V2Write::default()
    };
    let v3 = |op| Command::V3(V3Command { caller: None, op });
    let compare = V2Compare { prev_value: b"1".to_vec(), prev_index: 0 };
    vec![
        v2("/a/b", V2Op::Set(write("1", Some(100)))),
        v2("/a/b", V2Op::CompareAndSwap { compare, write: write("2", None) }),
        v2("/a", V2Op::CreateInOrder(write("3", None))),
        v2("/d", V2Op::Create(V2Write { dir: true, ..V2Write::default() })),
        v3(V3Op::LeaseGrant { id: LeaseId(7), ttl: 60 }),
        v3(V3Op::Put(put("k", "v", 7))),
        v3(V3Op::Compact { revision: 2 }),
        v2("/a", V2Op::Delete { dir: true, recursive: true }),
        v3(V3Op::LeaseRevoke { id: LeaseId(7) }),
        Command::Members(MemberChange::Remove { id: MemberId(2) }),
        Command::Compact { revision: Revision(3) },
    ]
}

fn put(key: &'static str, value: &'static str, lease: i64) -> V3Put {
    V3Put {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        lease: LeaseId(lease),
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// Applies the first commands that the keyspace generator draws from `seed`, and returns them.
fn apply_generated(state: &mut State, seed: u64) -> Vec<Proposal> {
    let mut generator = Generator::new(seed);
    let proposals = (0..16).map(|id| {
        let proposal = proposal(id, generator.command(state));
        state.apply(next_index(state), Term(1), Some(&proposal));
        proposal
    });
    proposals.collect()
}

/// Applies every entry that can be decoded. A chunk of eight bytes, which is too short for an entry,
/// is a seed for the keyspace generator. The resulting state must survive a snapshot round trip.
pub fn entry(data: &[u8]) {
    let mut input = Input(data);
    let mut state = initial_state();
    // Arbitrary entries can have paths and lease IDs that no member would propose.
    let mut is_well_formed = true;
    while !input.is_empty() {
        let encoded = input.chunk();
        _ = callboard::command::proposer(encoded);
        if let Ok(seed) = encoded.try_into() {
            apply_generated(&mut state, u64::from_be_bytes(seed));
        } else if let Ok(proposal) = rmp_serde::from_slice::<Proposal>(encoded) {
            state.apply(next_index(&state), Term(1), Some(&proposal));
            is_well_formed = false;
        }
        state.free_compacted(10);
    }
    if is_well_formed {
        assert_eq!(state.check_consistency(), Ok(()));
    }
    check_round_trip(&state);
}

pub fn entry_seeds() -> Vec<Vec<u8>> {
    let encode = |it: &Proposal| chunk(rmp_serde::to_vec(it).expect("serializable values"));
    let seeds = (0..24_u64).map(|seed| match seed % 4 {
        0 => chunks(&[], [&seed.to_be_bytes(), &seed.to_le_bytes()]),
        _ => apply_generated(&mut initial_state(), seed).iter().flat_map(encode).collect(),
    });
    seeds.collect()
}
