//! The memory bound as the kernel measures it, the size of the history, and the return of memory
//! and disk space.

mod backups;
mod copies;
mod followers;
mod operations;
mod watchers;
mod writes;

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use callboard::http::v3::pb::{
    Event,
    etcdserverpb::{self as pb, request_op, watch_request::RequestUnion},
};
use rustix::process::Signal;
use test_support::{
    clock::poll,
    grpc::{Call, ClientOptions, Grpc, framed},
    http::{Client, Request, StreamingResponse},
    programs::callboard_command,
    server::Server,
};

const MIB: usize = 1 << 20;
const QUOTA: usize = 256 * MIB;
const BOUND: usize = QUOTA * 3 / 2 + 256 * MIB;
const VALUE_BYTES: usize = 60_000;
/// This many keys take 90% of the quota.
const KEYS: usize = 4000;
/// Snapshots and backups yield to other work, so they take much longer on a busy machine.
const WAIT: Duration = Duration::from_mins(5);

/// Starts a member whose timeouts do not expire on a busy machine. A single member elects itself at
/// once, so the election timeout only raises the request timeout, to 105 seconds.
fn start_with(flags: &[&str]) -> Server {
    let timeouts = ["--election-timeout=50000", "--stalled-client-timeout=10m"];
    Server::prepare(&timeouts).with(flags).started()
}

fn start(quota: usize) -> (Server, Grpc) {
    let server = start_with(&[&format!("--quota-backend-bytes={quota}"), "--unsafe-no-fsync"]);
    let grpc = Grpc::connect(server.client_addr());
    (server, grpc)
}

/// Restarts a member that has much data to load.
fn restart(server: &mut Server) {
    server.kill();
    server.spawn();
    server.wait_for_ok("/readyz", WAIT);
}

fn client(server: &Server) -> Client {
    server.client().timeout(WAIT)
}

/// Connects a client whose flow control window is so small that unread responses stay in the member.
fn frozen_client(server: &Server) -> Grpc {
    let options = ClientOptions { window_bytes: 1024, connection_window_bytes: 1 << 20 };
    Grpc::connect_with(server.client_addr(), options)
}

/// Returns a field of the process's status, in bytes.
fn memory(server: &Server, field: &str) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.split_whitespace().next().unwrap().parse::<usize>().unwrap() << 10
}

fn assert_within_bound(server: &Server) {
    let peak = memory(server, "VmHWM:");
    assert!(peak < BOUND, "the peak was {} MiB", peak / MIB);
}

fn disk_bytes(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len() as usize),
    }
}

/// Writes the keys, and returns the last revision.
fn put_all(grpc: &Grpc, keys: impl Iterator<Item = String>, len: usize) -> i64 {
    let value = Bytes::from(vec![b'v'; len]);
    let put = |key: String| {
        let put = pb::PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
        pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let puts: Vec<_> = keys.map(put).collect();
    let revisions = puts.chunks((MIB / len).min(128)).map(|puts| {
        let txn = pb::TxnRequest { success: puts.to_vec(), ..Default::default() };
        let response: pb::TxnResponse = grpc.unary("/etcdserverpb.KV/Txn", &txn).unwrap();
        response.header.unwrap().revision
    });
    revisions.max().unwrap()
}

fn fill(grpc: &Grpc) -> i64 {
    put_all(grpc, (0..KEYS).map(|key| format!("a/{key:05}")), VALUE_BYTES)
}

fn delete_all(grpc: &Grpc, prev_kv: bool) -> pb::DeleteRangeResponse {
    let delete = pb::DeleteRangeRequest { key: "a/".into(), range_end: "a0".into(), prev_kv };
    grpc.unary("/etcdserverpb.KV/DeleteRange", &delete).unwrap()
}

fn compact(grpc: &Grpc, revision: i64) {
    let request = pb::CompactionRequest { revision, physical: true };
    // The member may have compacted by itself.
    let result = grpc.unary::<_, pb::CompactionResponse>("/etcdserverpb.KV/Compact", &request);
    assert!(result.as_ref().err().is_none_or(|status| status.code == Some(11)), "{result:?}");
}

fn watch(grpc: &Grpc, create: pb::WatchCreateRequest) -> Call {
    let create = pb::WatchCreateRequest { key: "a/".into(), range_end: "a0".into(), ..create };
    let mut stream = grpc.stream("/etcdserverpb.Watch/Watch");
    stream.send(&pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    assert!(next(&mut stream).created);
    stream
}

fn next(stream: &mut Call) -> pb::WatchResponse {
    stream.recv().unwrap().unwrap()
}

/// Returns the events of all fragments of the next response.
fn joined_events(stream: &mut Call) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let response = next(stream);
        events.extend(response.events);
        if !response.fragment {
            return events;
        }
    }
}

#[test]
fn deleting_a_full_store_stays_within_the_bound() {
    let quota = format!("--quota-backend-bytes={QUOTA}");
    let mut server = start_with(&[&quota, "--unsafe-no-fsync", "--auto-compaction-retention=1h"]);
    let grpc = Grpc::connect(server.client_addr());
    let filled = fill(&grpc);
    compact(&grpc, filled); // the deletion then holds the only copy of the values
    let with_values = pb::WatchCreateRequest { prev_kv: true, ..Default::default() };
    let watcher = Grpc::connect(server.client_addr());
    let mut live = watch(&watcher, with_values.clone());
    // A watcher that pauses while the deletion's response is read could be disconnected.
    let whole = std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(delete_all(&grpc, true).prev_kvs.len(), KEYS));
        joined_events(&mut live)
    });
    assert_eq!(whole.len(), KEYS);
    assert!(
        whole.iter().all(|it| it.prev_kv.as_ref().unwrap().fields().value.len() == VALUE_BYTES)
    );

    server.signal(Signal::USR1);
    let saved = format!(r#""revision":"{}","bytes""#, filled + 1);
    poll(WAIT, || server.log().contains(&saved).then_some(())).expect("a snapshot");
    assert_within_bound(&server);
    restart(&mut server);
    let grpc = Grpc::connect(server.client_addr());
    let resumed = pb::WatchCreateRequest { start_revision: filled + 1, ..with_values };
    let mut fragments = watch(&grpc, pb::WatchCreateRequest { fragment: true, ..resumed.clone() });
    assert!(joined_events(&mut fragments) == whole);
    assert_within_bound(&server);

    // A watch can still start at the compacted revision, but its values are freed.
    compact(&grpc, filled + 1);
    assert_eq!(next(&mut watch(&grpc, resumed)).events.len(), KEYS);
    poll(WAIT, || (memory(&server, "RssAnon:") < QUOTA / 2).then_some(())).expect("memory returns");
}

#[test]
fn a_watch_is_told_if_the_compacted_revision_was_too_large_to_keep() {
    let (_server, grpc) = start(QUOTA);
    let deleted = put_all(&grpc, (0..2000).map(|key| format!("a/{key:09000}")), 1) + 1;
    delete_all(&grpc, false);
    compact(&grpc, deleted);
    let resumed = pb::WatchCreateRequest { start_revision: deleted, ..Default::default() };
    assert_eq!(next(&mut watch(&grpc, resumed)).compact_revision, deleted + 1);
}

#[test]
fn a_serving_member_gets_no_huge_pages() {
    let (mut server, grpc) = start(QUOTA);
    assert_eq!(memory(&server, "THP_enabled:"), 0);
    put_all(&grpc, (0..KEYS).map(|key| format!("a/{key}")), VALUE_BYTES);
    restart(&mut server);
    assert_eq!(memory(&server, "THP_enabled:"), 0);
    assert_within_bound(&server);
}

#[test]
fn the_allocator_asks_for_no_huge_pages() {
    let server = start_with(&[]);
    let mappings = fs::read_to_string(format!("/proc/{}/smaps", server.pid())).unwrap();
    let mut flags = mappings.lines().filter(|line| line.starts_with("VmFlags:"));
    assert_eq!(flags.find(|line| line.contains(" hg")), None);
}

#[test]
fn a_client_gets_no_huge_pages_but_its_program_does() {
    let server = start_with(&[]);
    let script = "grep -h THP_enabled /proc/$PPID/status /proc/self/status";
    let mut lock = callboard_command();
    lock.arg(format!("--endpoints={}", server.client_addr()));
    // The client has the original setting while it starts the program.
    let script = format!(
        "for _ in $(seq 3000); do grep -q 'THP_enabled:.0' /proc/$PPID/status && break; \
         sleep 0.01; done; {script}"
    );
    let output = lock.args(["lock", "a", "--", "sh", "-c", &script]).output().unwrap();
    // This process has the same allocator, which could change the setting too.
    let parent = std::os::unix::process::parent_id();
    let status = fs::read_to_string(format!("/proc/{parent}/status")).unwrap();
    let original = status.lines().find(|line| line.starts_with("THP_enabled")).unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("THP_enabled:\t0\n{original}\n"));
}

#[test]
fn frozen_watchers_that_catch_up_encode_no_events_while_they_wait() {
    let server = start_with(&["--max-response-bytes=16777216", "--stalled-client-timeout=1s"]);
    put_all(&Grpc::connect(server.client_addr()), ["a".to_owned()].into_iter(), MIB);
    let before = memory(&server, "VmHWM:");
    let create =
        pb::WatchCreateRequest { key: "a".into(), start_revision: 1, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let clients = [(); 10].map(|()| frozen_client(&server));
    let open = |at: usize| clients[at % 10].stream("/etcdserverpb.Watch/Watch");
    let mut watches: Vec<_> = (0..200).map(open).collect();
    for watch in &mut watches {
        watch.send(&create);
    }
    let are_ended = || (server.log().matches("does not read").count() >= 12).then_some(());
    poll(WAIT, are_ended).expect("the first watches make room for others");
    let grown = memory(&server, "VmHWM:") - before;
    assert!(grown < 100 * MIB, "{} MiB more", grown / MIB);
}

#[test]
fn a_waiting_read_is_dropped_when_its_http1_client_leaves() {
    let server = start_with(&["--max-response-bytes=1048576"]);
    let grpc = Grpc::connect(server.client_addr());
    put_all(&grpc, (0..20_000).map(|key| format!("a/{key:05}")), 100);
    let range = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let frozen = frozen_client(&server);
    let mut unread = [(); 20].map(|()| frozen.stream("/etcdserverpb.KV/Range"));
    for call in &mut unread {
        call.send_bytes(framed(&range), true);
    }
    let metrics = || client(&server).get("/metrics").unwrap().text();
    let waiting = || -> usize {
        let name = "callboard_mailbox_depth{mailbox=\"large-reads\"} ";
        metrics().lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap()
    };
    poll(WAIT, || (waiting() > 10).then_some(())).expect("most of them wait");
    let list = Request::new("POST", "/v3/kv/range").body(r#"{"key":"YS8=","range_end":"YTA="}"#);
    let mut connection = TcpStream::connect(server.client_addr()).unwrap();
    connection.write_all(&list.to_bytes("localhost")).unwrap();
    connection.shutdown(Shutdown::Write).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 429"), "{response:.100}");
}

#[test]
fn writing_transactions_wait_for_the_memory_of_their_ranges() {
    let server = start_with(&["--max-response-bytes=1048576"]);
    let grpc = Grpc::connect(server.client_addr());
    put_all(&grpc, (0..20_000).map(|key| format!("a/{key:05}")), 100);
    let range = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let put = pb::PutRequest { key: "b".into(), ..Default::default() };
    let ops = [request_op::Request::RequestPut(put), request_op::Request::RequestRange(range)];
    let success = ops.map(|op| pb::RequestOp { request: Some(op) }).to_vec();
    let txn = framed(&pb::TxnRequest { success, ..Default::default() });
    let frozen = frozen_client(&server);
    let mut unread = [(); 10].map(|()| frozen.stream("/etcdserverpb.KV/Txn"));
    for call in &mut unread {
        call.send_bytes(txn.clone(), true);
    }
    let metrics = || client(&server).get("/metrics").unwrap().text();
    let is_waiting =
        |count| metrics().contains(&format!("depth{{mailbox=\"large-reads\"}} {count}\n"));
    poll(WAIT, || (5..10).any(is_waiting).then_some(())).expect("most of them wait");
}

#[test]
fn a_large_revision_reaches_http_watchers_whole() {
    let (server, grpc) = start(QUOTA);
    let filled = put_all(&grpc, (0..20_000).map(|key| format!("a/{key:05}")), 10);
    delete_all(&grpc, false);
    let open =
        |request: Request| StreamingResponse::open(server.client_addr(), &request, WAIT).unwrap();
    let next_line = |lines: &mut StreamingResponse| {
        String::from_utf8(lines.next_line(WAIT).unwrap().unwrap()).unwrap()
    };

    let create = format!(r#"{{"key":"YS8=","range_end":"YTA=","start_revision":{}}}"#, filled + 1);
    let mut lines =
        open(Request::new("POST", "/v3/watch").body(format!(r#"{{"create_request":{create}}}"#)));
    assert!(next_line(&mut lines).contains("created"));
    let response: serde_json::Value = serde_json::from_str(&next_line(&mut lines)).unwrap();
    assert_eq!(response["result"]["events"].as_array().unwrap().len(), 20_000);

    // A client that resumes from an ID must have all events up to it.
    let target = format!("/kv?key=a/&prefix&since={filled}");
    let mut lines = open(Request::new("GET", &target).header("Accept", "text/event-stream"));
    let id = format!("id: {}", filled + 1);
    let before_id = std::iter::repeat_with(|| next_line(&mut lines)).take_while(|line| *line != id);
    assert_eq!(before_id.filter(|line| line == "event: delete").count(), 20_000);
}

#[test]
fn a_large_revision_reaches_a_v2_stream_whole() {
    let server = start_with(&["--mailbox-watch=10000"]);
    let grpc = Grpc::connect(server.client_addr());
    put_all(&grpc, (0..3000).map(|key| format!("/a/{key:04}")), 10);
    let request = Request::new("GET", "/v2/keys/a?wait=true&recursive=true&stream=true");
    let mut lines = StreamingResponse::open(server.client_addr(), &request, WAIT).unwrap();
    let delete = Request::new("DELETE", "/kv/a/?prefix");
    assert!(client(&server).send(&delete).unwrap().status() < 300);
    for key in 0..3000 {
        let line = String::from_utf8(lines.next_line(WAIT).unwrap().unwrap()).unwrap();
        assert!(line.contains(&format!("/a/{key:04}")), "{line}");
    }
}

#[test]
fn readers_that_hold_old_versions_are_disconnected_before_the_bound() {
    let (server, grpc) = start(QUOTA);
    let all = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let mut readers = Vec::new();
    for _ in 0..3 {
        fill(&grpc);
        let reader = Grpc::connect(server.client_addr());
        let mut unread = reader.stream("/etcdserverpb.KV/RangeStream");
        unread.send_bytes(framed(&all), true);
        assert!(unread.recv_bytes().unwrap().is_some());
        readers.push((reader, unread));
        compact(&grpc, delete_all(&grpc, false).header.unwrap().revision);
    }
    assert_within_bound(&server);
    server.wait_for_log("readers hold too much compacted history");
}

#[test]
fn the_default_history_makes_room_instead_of_raising_an_alarm() {
    let (server, grpc) = start(8 * MIB);
    put_all(&grpc, (0..6).map(|key| format!("kept/{key}")), 1_000_000);
    for _ in 0..30 {
        put_all(&grpc, ["rewritten".to_owned()].into_iter(), 500_000);
    }
    server.wait_for_log("history is too large for its retention");
    let cluster = client(&server).get("/cluster").unwrap().text();
    assert!(cluster.contains("history-shortened"), "{cluster}");
}

#[test]
fn defragmentation_returns_memory_and_disk_space() {
    let server = start_with(&["--unsafe-no-fsync", "--wal-segment-bytes=4194304"]);
    let grpc = Grpc::connect(server.client_addr());
    // Every tenth key stays, so no page of the allocator becomes empty.
    let name = |key| format!("{}/{key:05}", if key % 10 == 0 { "b" } else { "a" });
    put_all(&grpc, (0..50_000).map(name), 5000);
    compact(&grpc, delete_all(&grpc, false).header.unwrap().revision);
    let path = "/etcdserverpb.Maintenance/Defragment";
    grpc.unary::<_, pb::DefragmentResponse>(path, &pb::DefragmentRequest {}).unwrap();
    let usage = || (memory(&server, "RssAnon:") / MIB, disk_bytes(&server.data_dir()) / MIB);
    let is_returned = poll(WAIT, || matches!(usage(), (..110, ..110)).then_some(()));
    assert!(is_returned.is_some(), "MiB of memory and disk for 24 MiB of data: {:?}", usage());
}

#[test]
fn a_page_passes_the_unread_lists_of_its_own_address() {
    let server = start_with(&["--max-response-bytes=4194304"]);
    let grpc = Grpc::connect(server.client_addr());
    put_all(&grpc, (0..20_000).map(|key| format!("a/{key:05}")), 100);
    let range = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
    let clients = [(); 12].map(|()| frozen_client(&server));
    let mut unread = clients.each_ref().map(|client| client.stream("/etcdserverpb.KV/Range"));
    for call in &mut unread {
        call.send_bytes(framed(&range), true);
    }
    let are_waiting = |least| {
        let metrics = client(&server).get("/metrics").unwrap().text();
        (least..12)
            .any(|count| metrics.contains(&format!("depth{{mailbox=\"large-reads\"}} {count}\n")))
    };
    poll(WAIT, || are_waiting(8).then_some(())).expect("most of them wait");
    let page = pb::RangeRequest { limit: 500, ..range };
    grpc.unary::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", &page).unwrap();
    assert!(are_waiting(5));
}
