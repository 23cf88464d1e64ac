//! Measures the in-memory cost of operations, without disk, network or actors: v2 sets (publishing
//! a clone of the state every few operations, as Store does), gets, recursive listings, snapshots,
//! compaction, and memory per key.
//!
//! `cargo bench --bench apply`. `BENCH_KEYS` is the number of keys in the large state (1,000,000);
//! values are 256 bytes. The tables show the median over chunks of 1,024 operations, and the
//! slowest chunk.
#![allow(clippy::print_stdout, reason = "a bench prints its results")]

use std::{hint::black_box, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use callboard::{
    command::{Command, Proposal, ProposalId, V2Command, V2Op, V2Write},
    storage::{
        apply::Applied,
        mvcc::{
            Member, State,
            codec::{self, Loader},
        },
        v2_tree::{V2Kind, read},
    },
    types::{Index, MemberId, Revision, Term, UnixNanos},
};

mod support;

use support::{
    Random, now,
    process::resident,
    setting,
    stats::{median, print_heading, print_values},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc; // the same allocator as in the binary

const CHUNK: usize = 1024;
const VALUE_BYTES: usize = 256;
const SMALL: usize = 10_000;
/// How many operations each measurement runs.
const OPERATIONS: usize = 200 * CHUNK;

fn main() {
    if !support::is_bench() {
        return;
    }
    let large = setting("BENCH_KEYS", 1_000_000) as usize;
    println!("{SMALL} and {large} keys, values of {VALUE_BYTES} bytes");

    // The large state is measured first, while the heap is still fresh.
    print_heading("memory, bytes of RSS", &["each"]);
    let before = resident("self");
    let mut big = Store::new();
    big.fill(large, true);
    let compact = resident("self") - before;
    print_values("a key, history compacted", &[compact as f64 / large as f64]);
    let mut chunk = ProposalChunk::default();
    let before = resident("self");
    let overwrites = (large / CHUNK / 2).max(1) * CHUNK;
    for _ in 0..overwrites / CHUNK {
        big.apply_sets(&mut chunk, large, 64);
    }
    let history = resident("self").saturating_sub(before);
    print_values("a revision kept in history (overwrite)", &[history as f64 / overwrites as f64]);
    let before = resident("self");
    let mut loader = Loader::default();
    codec::encode(&big.state, |record| loader.push(record))
        .expect("records that were just encoded");
    let loaded = loader.finish().expect("a complete snapshot");
    let snapshot_bytes = resident("self").saturating_sub(before);
    drop(loaded);
    let overwrites_per_key = overwrites as f64 / large as f64;
    print_values(
        &format!("a key loaded from a snapshot, {overwrites_per_key:.1} overwrites each"),
        &[snapshot_bytes as f64 / large as f64],
    );

    print_heading("compaction, ns", &["median", "slowest"]);
    print_values("compact and free, a revision (large)", &big.compact_all());

    let mut small = Store::new();
    small.fill(SMALL, true);
    print_heading("apply a set, ns", &["median", "slowest"]);
    for (name, store, keys) in [("10 k keys", &mut small, SMALL), ("large", &mut big, large)] {
        for publish_interval in [1, 8, 64] {
            print_values(
                &format!("{name}, published every {publish_interval}"),
                &summary(&store.measure_sets(keys, publish_interval)),
            );
            store.compact_all();
        }
    }

    print_heading("read, ns", &["median", "slowest"]);
    print_values("get, 10 k keys", &measure_gets(&small.state, SMALL));
    print_values("get, large", &measure_gets(&big.state, large));
    print_values("recursive listing, 10 k keys: a key", &measure_listing(&small.state));

    print_heading("snapshot in memory, ns a key", &["median", "slowest"]);
    for (name, state, keys) in [("10 k keys", &small.state, SMALL), ("large", &big.state, large)] {
        let (mut encoding, mut loading) = (Vec::new(), Vec::new());
        for _ in 0..if keys > SMALL { 3 } else { 50 } {
            let started = now();
            let records = encode(state);
            encoding.push(started.elapsed().as_nanos() as f64 / keys as f64);
            let started = now();
            let loaded = load(&records);
            loading.push(started.elapsed().as_nanos() as f64 / keys as f64);
            assert_eq!(loaded.key_count(), keys);
        }
        print_values(&format!("encode, {name}"), &summary(&encoding));
        print_values(&format!("load, {name}"), &summary(&loading));
    }

    print_heading("all at once, ms", &["median", "slowest"]);
    let mut drop_times = Vec::new();
    for _ in 0..3 {
        let loaded = load(&encode(&small.state));
        let started = now();
        drop(loaded);
        drop_times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    print_values("drop the last clone of a state of 10 k keys", &summary(&drop_times));
}

/// The state and the published clone that readers use, as in Store.
struct Store {
    state: State,
    published: ArcSwap<State>,
    random: Random,
}

/// Prebuilt proposals, so that only applying them is measured.
#[derive(Default)]
struct ProposalChunk(Vec<Proposal>);

impl Store {
    fn new() -> Store {
        let member = Member {
            id: MemberId(1),
            name: "n1".to_owned(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            learner: false,
        };
        let state = State::new(vec![member]);
        Store { published: ArcSwap::from_pointee(state.clone()), state, random: Random::new(7) }
    }

    /// Creates `keys` keys in random order, so that the tree is filled as in real use.
    fn fill(&mut self, keys: usize, compact: bool) {
        let mut chunk = ProposalChunk::default();
        let mut order: Vec<u32> = (0..keys as u32).collect();
        for at in (1..keys).rev() {
            order.swap(at, self.random.below(at + 1));
        }
        for part in order.chunks(CHUNK) {
            chunk.0.clear();
            chunk.0.extend(part.iter().map(|&number| set_proposal(number as usize)));
            self.apply(&chunk, 64);
            if compact {
                self.compact();
                while self.state.has_revisions_to_free() {
                    self.state.free_compacted(CHUNK);
                }
            }
        }
        self.publish();
        assert_eq!(self.state.key_count(), keys);
    }

    fn apply_sets(
        &mut self,
        chunk: &mut ProposalChunk,
        keys: usize,
        publish_interval: usize,
    ) -> Duration {
        chunk.0.clear();
        chunk.0.extend((0..CHUNK).map(|_| set_proposal(self.random.below(keys))));
        let started = now();
        self.apply(chunk, publish_interval);
        started.elapsed()
    }

    fn measure_sets(&mut self, keys: usize, publish_interval: usize) -> Vec<f64> {
        let mut chunk = ProposalChunk::default();
        (0..OPERATIONS / CHUNK)
            .map(|_| {
                self.apply_sets(&mut chunk, keys, publish_interval).as_nanos() as f64 / CHUNK as f64
            })
            .collect()
    }

    /// Applies `chunk` and publishes the state after every `publish_interval` operations.
    fn apply(&mut self, chunk: &ProposalChunk, publish_interval: usize) {
        for (at, proposal) in chunk.0.iter().enumerate() {
            let index = self.state.applied_index.next();
            let outcome = self.state.apply(index, Term(1), Some(proposal));
            assert!(matches!(outcome.applied, Applied::V2(Ok(_))), "{:?}", outcome.applied);
            if (at + 1).is_multiple_of(publish_interval) {
                self.publish();
            }
        }
    }

    fn publish(&self) {
        self.published.store(Arc::new(self.state.clone()));
    }

    fn compact(&mut self) {
        let command = Command::Compact { revision: self.state.revision };
        let proposal = proposal(command);
        let index: Index = self.state.applied_index.next();
        self.state.apply(index, Term(1), Some(&proposal));
    }

    /// Compacts the whole history and frees it in steps of [`CHUNK`] revisions, publishing after
    /// each. Returns nanoseconds per revision.
    fn compact_all(&mut self) -> [f64; 2] {
        self.compact();
        let mut times = Vec::new();
        while self.state.has_revisions_to_free() {
            let started = now();
            self.state.free_compacted(CHUNK);
            self.publish();
            times.push(started.elapsed().as_nanos() as f64 / CHUNK as f64);
        }
        summary(&times)
    }
}

fn path(number: usize) -> Vec<u8> {
    format!("/bench/{:03}/key-{number:08}", number % 1000).into_bytes()
}

fn set_proposal(number: usize) -> Proposal {
    let write = V2Write { value: Bytes::from(vec![b'v'; VALUE_BYTES]), ..V2Write::default() };
    proposal(Command::V2(V2Command { path: path(number), op: V2Op::Set(write), caller: None }))
}

fn proposal(command: Command) -> Proposal {
    let time = UnixNanos(1_700_000_000_000_000_000);
    Proposal { id: ProposalId(1), member: MemberId(1), time, command }
}

fn measure_gets(state: &State, keys: usize) -> [f64; 2] {
    let mut random = Random::new(11);
    let times: Vec<f64> = (0..OPERATIONS / CHUNK)
        .map(|_| {
            let paths: Vec<_> = (0..CHUNK).map(|_| path(random.below(keys))).collect();
            let started = now();
            for path in &paths {
                let node = read::get(state, path, false).expect("the key exists");
                assert!(matches!(black_box(node).kind, V2Kind::File(_)));
            }
            started.elapsed().as_nanos() as f64 / CHUNK as f64
        })
        .collect();
    summary(&times)
}

fn measure_listing(state: &State) -> [f64; 2] {
    let times: Vec<f64> = (0..50)
        .map(|_| {
            let started = now();
            black_box(read::get(state, b"/bench", true).expect("the directory exists"));
            started.elapsed().as_nanos() as f64 / SMALL as f64
        })
        .collect();
    summary(&times)
}

/// Encodes the state as records, each preceded by its length.
fn encode(state: &State) -> Vec<u8> {
    let mut records = Vec::new();
    let Ok(()) = codec::encode(state, |record| {
        records.extend((record.len() as u32).to_le_bytes());
        records.extend(record);
        Ok::<(), !>(())
    });
    records
}

fn load(mut records: &[u8]) -> State {
    let mut loader = Loader::default();
    while let Some((len, rest)) = records.split_first_chunk() {
        let (record, rest) = rest.split_at(u32::from_le_bytes(*len) as usize);
        loader.push(record).expect("a record that was just encoded");
        records = rest;
    }
    let state = loader.finish().expect("a complete snapshot");
    assert!(state.revision > Revision(1));
    state
}

fn summary(times: &[f64]) -> [f64; 2] {
    [median(times), times.iter().copied().fold(0.0, f64::max)]
}
