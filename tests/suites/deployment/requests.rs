//! The requests with which the capacity tests fill, inspect and empty a member.

use std::{
    net::SocketAddr,
    ops::Range,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
};

use bytes::Bytes;
use callboard::http::v3::pb::etcdserverpb::{self as pb, request_op::Request};
use test_support::{
    clock::poll,
    grpc::{Grpc, Status, framed},
    http::Client,
    random::Random,
};

use crate::{
    container::{Container, WAIT},
    timeline::note,
};

pub const MIB: u64 = 1 << 20;
const WRITERS: usize = 4;

pub fn expect_output(member: &Container, args: &[&str], expected: &str) {
    let found = poll(WAIT / 5, || member.ctl(args).1.contains(expected).then_some(()));
    assert!(found.is_some(), "{args:?}: {}", member.ctl(args).1);
}

pub fn wait_for_no_alarm(member: &Container) {
    let request = pb::AlarmRequest::default();
    let list = || call::<_, pb::AlarmResponse>(member, "Maintenance/Alarm", &request);
    poll(WAIT / 5, || list().alarms.is_empty().then_some(())).expect("the alarm is cleared");
}

pub fn key(number: u64) -> String {
    format!("/k/{number:09}")
}

/// Repeats a request until it succeeds.
pub fn call<Q: prost::Message, R: prost::Message + Default>(
    member: &Container,
    rpc: &str,
    request: &Q,
) -> R {
    let path = format!("/etcdserverpb.{rpc}");
    poll(WAIT, || Grpc::connect(member.client).unary(&path, request).ok()).expect(rpc)
}

pub fn count_keys(member: &Container) -> u64 {
    let (key, range_end) = ("/k/".into(), "/k0".into());
    let range = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    call::<_, pb::RangeResponse>(member, "KV/Range", &range).count as u64
}

/// Deletes keys and compacts the history, unless the member has done that by itself.
pub fn delete(member: &Container, keys: Range<String>) {
    let (key, range_end) = (keys.start.into(), keys.end.into());
    let request = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    let deleted: pb::DeleteRangeResponse = call(member, "KV/DeleteRange", &request);
    expect_output(
        member,
        &["compaction", &deleted.header.unwrap().revision.to_string()],
        "compacted",
    );
}

fn connect_when_ready(address: SocketAddr) -> Grpc {
    let probe = || Client::new(address).get("/readyz").ok().filter(|it| it.status() == 200);
    poll(WAIT / 5, probe).expect("the member is running");
    Grpc::connect(address)
}

/// Returns `None` if the connection is closed.
fn try_txn(grpc: &Grpc, txn: &pb::TxnRequest) -> Option<Result<(), Status>> {
    let mut call =
        grpc.request("POST".parse().unwrap(), &[], "/etcdserverpb.KV/Txn", false).ok()?;
    call.send_bytes(framed(txn), true);
    Some(call.recv_bytes().and_then(|_| call.recv_bytes()).map(drop))
}

/// Writes random values through all of `members`. Returns false if one is rejected for lack of space.
pub fn write(
    members: &[Container],
    numbers: Range<u64>,
    len: u64,
    key: impl Fn(u64) -> String + Sync,
) -> bool {
    let mut random = Random(len);
    let noise: Bytes =
        (0..(MIB + len).div_ceil(8)).flat_map(|_| random.next().to_le_bytes()).collect();
    let put = |number| {
        let at = Random(number).index(MIB as usize);
        let (key, value) = (key(number).into(), noise.slice(at..at + len as usize));
        let put = pb::PutRequest { key, value, ..Default::default() };
        pb::RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let batch = (100_000 / len).clamp(1, 128);
    let (next, has_room) = (AtomicU64::new(numbers.start), AtomicBool::new(true));
    let run = &|address| {
        let mut grpc = connect_when_ready(address);
        while let first = next.fetch_add(batch, Relaxed)
            && first < numbers.end
            && has_room.load(Relaxed)
        {
            let success = (first..numbers.end.min(first + batch)).map(put).collect();
            let txn = pb::TxnRequest { success, ..Default::default() };
            let send = || match try_txn(&grpc, &txn) {
                Some(Ok(())) => Some(true),
                Some(Err(status)) if status.code.is_some() => {
                    status.message.contains("space exceeded").then_some(false)
                }
                // A follower that has fallen behind restarts in place to load a snapshot.
                _ => {
                    note("  reconnecting");
                    grpc = connect_when_ready(address);
                    None
                }
            };
            has_room.fetch_and(poll(WAIT, send).expect("a write completes"), Relaxed);
        }
    };
    thread::scope(|scope| {
        for address in members.iter().map(|member| member.client).cycle().take(WRITERS) {
            scope.spawn(move || run(address));
        }
    });
    has_room.into_inner()
}
