//! Replacing etcd in place: the gap in writes for a cluster, and the time for a large member.

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request,
};
use futures_util::{StreamExt as _, stream};

use super::{Bench, grpc::Channel, v3};
use crate::support::{
    Random, now,
    server::{Program, Server},
};

const VALUE_BYTES: usize = 3000;

/// Follows docs/migrate-in-place.md, with open watches on every member. One follower is
/// switched and falls behind; then the other two are killed and switched together. Measures the time
/// from the kill until a put has succeeded through each member.
pub async fn cluster(bench: &mut Bench, etcd: &Program) {
    const WATCHES: usize = 100;
    const LATER_WRITES: usize = 1000;
    let (program, mut leader) =
        (Program::callboard(), Server::start_cluster(etcd, &bench.parent, 3, &[]));
    fill(&leader, 100_000_000).await;
    let addresses: Vec<_> =
        leader.followers().iter().chain([&leader]).map(Server::address).collect();
    let mut watches = Vec::new();
    for &address in &addresses {
        let keys = (LATER_WRITES..LATER_WRITES + WATCHES).map(v3::key);
        watches.push(v3::watch(&Channel::open(address).await, keys).await);
    }
    let first = &mut leader.followers_mut()[0];
    first.replace_etcd();
    first.wait_for_log("waiting for a quorum");
    let channel = Channel::open(leader.address()).await;
    for number in 0..LATER_WRITES {
        v3::put(&channel, v3::key(number), 0).await;
    }

    let stopped = now();
    leader.replace_etcd();
    leader.followers_mut()[1].replace_etcd();
    leader.wait_until_serving();
    leader.followers_mut().iter_mut().for_each(Server::wait_until_serving);
    for address in addresses {
        v3::put(&Channel::open(address).await, v3::key(0), 0).await;
    }
    let name = "Gap in writes when three members with 100 MB are adopted (s)";
    bench.results.add_figure(name, &program, stopped.elapsed().as_secs_f64());
}

/// Measures a single member with 2 GB of values, and etcd's restart with the same files.
pub async fn large(bench: &mut Bench, etcd: &Program) {
    let name = "Time until a member serves 2 GB of etcd's data after `kill -9` (s)";
    let mut server = bench.start(etcd, &["--quota-backend-bytes=4000000000".to_owned()]);
    fill(&server, 2_000_000_000).await;
    server.kill();
    bench.results.add_figure(name, etcd, server.restart().as_secs_f64());
    let memory = "Peak memory meanwhile (GB)";
    bench.results.add_figure(memory, etcd, server.peak_resident() as f64 / 1e9);
    server.kill();

    let (program, started) = (Program::callboard(), now());
    server.replace_etcd();
    server.wait_until_serving();
    bench.results.add_figure(name, &program, started.elapsed().as_secs_f64());
    bench.results.add_figure(memory, &program, server.peak_resident() as f64 / 1e9);
}

/// Writes values that do not compress, 100 in each transaction.
async fn fill(server: &Server, bytes: usize) {
    const BATCH: usize = 100;
    let channel = &Channel::open(server.address()).await;
    // Compression finds no repetition at this distance.
    let mut random = Random::new(1);
    let pool: Bytes = (0..BATCH * VALUE_BYTES).map(|_| random.below(256) as u8).collect();
    let write = async |batch: usize| {
        let put = |number: usize| {
            let value = pool.slice(number % BATCH * VALUE_BYTES..).slice(..VALUE_BYTES);
            let put = PutRequest { key: v3::key(number), value, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (batch * BATCH..(batch + 1) * BATCH).map(put).collect();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        channel.call::<TxnResponse>("/etcdserverpb.KV/Txn", &txn).await.expect("a transaction");
    };
    stream::iter(0..bytes / VALUE_BYTES / BATCH).for_each_concurrent(4, write).await;
}
