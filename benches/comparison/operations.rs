//! Expensive operations of one client, on a small and a tenfold store. The servers take turns in short
//! rounds, and each round repeats the operation for [`ROUND_TIME`].

use std::{process::Command, time::Duration};

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{
    AuthUserAddRequest, AuthUserAddResponse, HashKvRequest, HashKvResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    SnapshotRequest, SnapshotResponse, TxnRequest, TxnResponse, request_op::Request,
};

use super::{
    Bench,
    grpc::Channel,
    results::number,
    side_by_side::rounds,
    v2,
    v3::{self, PUT, RANGE, VALUE},
};
use crate::support::{
    Random,
    http::Connection,
    now,
    server::{Program, Server},
};

const TABLES: [(usize, &str); 2] = [(10_000, "10,000 keys"), (100_000, "100,000 keys")];
const ROUND_TIME: Duration = Duration::from_millis(20);
const TXN_PUTS: usize = 100;
const LARGE_KEY: Bytes = Bytes::from_static(b"/large");
const LARGE_BYTES: usize = 1 << 20;
/// The number of directories in the v2 listing.
const DIRECTORIES: usize = 100;

#[derive(Clone, Copy)]
enum Operation {
    CountAtOldRevision,
    KeysOfLease,
    ListOneLevel,
    AddUser,
    Hash,
    Snapshot,
    SnapshotSave,
    Transaction,
    PutLarge,
    GetLarge,
}

/// The writes come last, because the faster server repeats them more often, and so gets a longer history.
const OPERATIONS: [(&str, Operation); 10] = [
    ("Count after 20,000 changes", Operation::CountAtOldRevision),
    ("Keys of a lease with a tenth of them", Operation::KeysOfLease),
    ("v2 list of 100 directories", Operation::ListOneLevel),
    ("Add a user", Operation::AddUser),
    ("`HashKV`", Operation::Hash),
    ("`Snapshot`", Operation::Snapshot),
    ("`snapshot save`", Operation::SnapshotSave),
    ("Transaction of 100 puts", Operation::Transaction),
    ("Put of 1 MiB", Operation::PutLarge),
    ("Get of 1 MiB", Operation::GetLarge),
];

/// A server with the data for all operations, and its client.
struct Side<'a> {
    program: &'a Program,
    server: Server,
    channel: Channel,
    connection: Connection,
    keys: usize,
    /// The compacted revision.
    old_revision: i64,
    lease: i64,
    large_value: Bytes,
    users: usize,
    random: Random,
}

pub async fn run(bench: &mut Bench, programs: &[Program]) {
    for (keys, table) in TABLES {
        let mut sides = Vec::new();
        for program in programs {
            sides.push(Side::start(bench, program, keys).await);
        }
        for (name, operation) in OPERATIONS {
            for round in 0..=rounds() {
                for side in &mut sides {
                    let [millis, cpu_millis] = side.measure(operation).await;
                    let figures = [("time (ms)", millis), ("CPU (ms)", cpu_millis)];
                    // The first round is a warm-up.
                    for (unit, value) in figures.into_iter().filter(|_| round > 0) {
                        let name = format!("{name}, {unit}");
                        bench.results.add_cell(table, &name, side.program, value);
                    }
                }
                sides.reverse();
            }
            eprintln!("{name}, {} keys", number(keys as f64));
        }
    }
}

impl<'a> Side<'a> {
    async fn start(bench: &Bench, program: &'a Program, keys: usize) -> Side<'a> {
        let server = bench.start(program, &[]);
        let channel = Channel::open(server.address()).await;
        let mut connection = Connection::open(server.address()).await.expect("a connection");
        for number in 0..10 * DIRECTORIES {
            let path = format!("/tree/{}/{number}", number % DIRECTORIES);
            v2::call(&mut connection, &v2::set(&path), "set", &path).await;
        }
        let mut random = Random::new(1);
        let large_value = (0..LARGE_BYTES).map(|_| random.below(256) as u8).collect();
        let lease = v3::grant(&channel, 3600).await;
        let mut side = Side {
            program,
            server,
            channel,
            connection,
            keys,
            old_revision: 0,
            lease,
            large_value,
            users: 0,
            random,
        };
        for first in 0..keys / TXN_PUTS {
            side.old_revision =
                side.put_spread(first, if first % 10 == 0 { lease } else { 0 }).await;
        }
        v3::compact(&side.channel, side.old_revision).await;
        for _ in 0..20_000 / TXN_PUTS {
            side.call(Operation::Transaction).await;
        }
        side
    }

    /// Puts keys from all parts of the store in one transaction, and returns its revision.
    async fn put_spread(&self, first: usize, lease: i64) -> i64 {
        let puts = (first..self.keys).step_by(self.keys / TXN_PUTS).map(|number| {
            let put = PutRequest { key: v3::key(number), value: VALUE, lease, ..<_>::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        });
        let request = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        let response = self.channel.call::<TxnResponse>("/etcdserverpb.KV/Txn", &request).await;
        response.expect("a transaction").header.expect("a header").revision
    }

    /// Returns the mean time and the server's mean CPU time of the calls in one round, in milliseconds.
    async fn measure(&mut self, operation: Operation) -> [f64; 2] {
        let (before, started, mut calls) = (self.server.thread_times(), now(), 0);
        while calls == 0 || started.elapsed() < ROUND_TIME {
            self.call(operation).await;
            calls += 1;
        }
        let seconds = [started.elapsed().as_secs_f64(), self.server.cpu_since(&before)];
        seconds.map(|seconds| seconds * 1e3 / f64::from(calls))
    }

    async fn call(&mut self, operation: Operation) {
        let channel = &self.channel;
        match operation {
            Operation::CountAtOldRevision => {
                let request = RangeRequest {
                    key: v3::key(0),
                    range_end: v3::key(self.keys),
                    revision: self.old_revision,
                    count_only: true,
                    ..RangeRequest::default()
                };
                let response = channel.call::<RangeResponse>(RANGE, &request).await;
                assert_eq!(response.expect("a count").count, self.keys as i64);
            }
            Operation::KeysOfLease => {
                let request = LeaseTimeToLiveRequest { id: self.lease, keys: true };
                let path = "/etcdserverpb.Lease/LeaseTimeToLive";
                let response = channel.call::<LeaseTimeToLiveResponse>(path, &request).await;
                assert_eq!(response.expect("a lease").keys.len(), self.keys / 10);
            }
            Operation::ListOneLevel => {
                let response = self.connection.call(&v2::get("/tree", "")).await.expect("a list");
                let body = self.connection.body_of(&response);
                let listed = memchr::memmem::find_iter(body, br#""key":"/tree/"#).count();
                assert_eq!(listed, DIRECTORIES);
            }
            Operation::AddUser => {
                self.users += 1;
                let (name, password) = (format!("user-{}", self.users), "secret".to_owned());
                let request = AuthUserAddRequest { name, password, ..<_>::default() };
                let path = "/etcdserverpb.Auth/UserAdd";
                channel.call::<AuthUserAddResponse>(path, &request).await.expect("a user");
            }
            Operation::Hash => {
                let (path, request) =
                    ("/etcdserverpb.Maintenance/HashKV", HashKvRequest::default());
                channel.call::<HashKvResponse>(path, &request).await.expect("a hash");
            }
            Operation::Snapshot => {
                let mut call = channel.start("/etcdserverpb.Maintenance/Snapshot");
                call.send(&SnapshotRequest::default(), true);
                let mut bytes = 0;
                while let Some(part) = call.receive::<SnapshotResponse>().await.expect("a part") {
                    bytes += part.blob.len();
                }
                assert!(bytes > self.keys * VALUE.len());
            }
            Operation::SnapshotSave => self.save_snapshot(),
            Operation::Transaction => {
                // The keys of the lease are left alone.
                let first =
                    10 * self.random.below(self.keys / TXN_PUTS / 10) + 1 + self.random.below(9);
                self.put_spread(first, 0).await;
            }
            Operation::PutLarge => {
                let value = self.large_value.clone();
                let request = PutRequest { key: LARGE_KEY, value, ..PutRequest::default() };
                channel.call::<PutResponse>(PUT, &request).await.expect("a put");
            }
            Operation::GetLarge => {
                let request = RangeRequest { key: LARGE_KEY, ..RangeRequest::default() };
                let response = channel.call::<RangeResponse>(RANGE, &request).await.expect("a get");
                assert_eq!(response.kvs[0].fields().value.len(), LARGE_BYTES);
            }
        }
    }

    /// Runs the server's own command line client. That of etcd must be next to the server.
    fn save_snapshot(&self) {
        let Program { path, .. } = self.program;
        let is_etcd = self.program.is_etcd();
        let client = if is_etcd { path.with_file_name("etcdctl") } else { path.clone() };
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let mut command = Command::new(client);
        command.arg(format!("--endpoints={}", self.server.address())).args(["snapshot", "save"]);
        let output = command.arg(directory.path().join("db")).output().expect("a client");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
