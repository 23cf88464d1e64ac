//! Fills members in cgroups until they reject writes. The kernel must never kill one.
//!
//! `CALLBOARD_CAPACITY` selects rows of the table: `all`, or the beginnings of their names, separated
//! by commas. `CALLBOARD_BINARY` names another server binary.

use std::{
    env,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    panic::catch_unwind,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use callboard::http::v3::pb::etcdserverpb::{
    self as pb, watch_request::RequestUnion::CreateRequest,
};
use rustix::process::Signal;
use test_support::{
    clock::poll,
    grpc::{Grpc, framed},
    http::Client,
    matrix::few_or_all,
    programs::previous_release,
};

use crate::{
    container::{Container, WAIT, binary},
    herd::{Herd, frame, http2_connection, http2_poll},
    requests::{MIB, call, count_keys, delete, expect_output, key, wait_for_no_alarm, write},
    timeline::note,
};

const LARGE: u64 = 1_000_000;
const POLL: &[u8] = b"GET /v2/keys/x?wait=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
const DEFAULT_ROWS: &str =
    "fill-1-256-large,smallest,connections-http1,herd-256-2000-60k-reading-v2";
/// The default with `CALLBOARD_ALL_ROWS`. The other rows need a release build.
const SMALL_ROWS: &str = "fill-1-256-large,oversized-1,history,fragmented,pinned,smallest,added,burst,raised,connections,crowded,watches,herd-256-2000-60k";

type Row = (String, Box<dyn Fn() + std::panic::UnwindSafe>);

fn rows() -> Vec<Row> {
    let mut rows: Vec<Row> = vec![("smallest".into(), Box::new(smallest_member))];
    rows.push(("fragmented".into(), Box::new(fragmented)));
    rows.push(("pinned-values".into(), Box::new(|| defragment_pinned_values(None))));
    rows.push(("pinned-short-of-cpu".into(), Box::new(|| defragment_pinned_values(Some(40)))));
    rows.push(("burst".into(), Box::new(burst_of_writes)));
    rows.push(("burst-of-streams".into(), Box::new(burst_of_streams)));
    rows.push(("added-voter".into(), Box::new(added_voter)));
    rows.push(("history".into(), Box::new(history_gives_way)));
    rows.push(("raised".into(), Box::new(raised_limit)));
    rows.push(("connections-http1".into(), Box::new(many_connections)));
    rows.push(("connections-http2".into(), Box::new(many_http2_connections)));
    rows.push(("crowded-followers".into(), Box::new(crowded_followers)));
    rows.push(("watches-on-one-stream".into(), Box::new(|| many_watches(usize::MAX, 8000))));
    rows.push(("watches-on-many-streams".into(), Box::new(|| many_watches(1, 10))));
    for count in [1, 3] {
        rows.push((format!("upgrade-{count}"), Box::new(move || upgrade(count))));
        rows.push((format!("oversized-{count}"), Box::new(move || oversized(count))));
        // The last number is the least percentage of the memory that medium values must fill.
        for (mib, percent) in [(256, 55), (512, 65), (2048, 75)] {
            for (size, len, percent) in
                [("small", 100, 25), ("medium", 3000, percent), ("large", LARGE, percent)]
            {
                let run = move || fill(count, mib, len, percent);
                rows.push((format!("fill-{count}-{mib}-{size}"), Box::new(run)));
            }
        }
    }
    for herd in Herd::all() {
        let name = herd.to_string();
        rows.push((name, Box::new(move || wake(herd))));
    }
    rows
}

#[test]
fn members_accept_only_what_they_can_hold() {
    let selection =
        env::var("CALLBOARD_CAPACITY").unwrap_or(few_or_all(DEFAULT_ROWS, SMALL_ROWS).into());
    let mut rows = rows();
    rows.retain(|(name, _)| selection.split(',').any(|it| it == "all" || name.starts_with(it)));
    assert!(!rows.is_empty(), "no row matches {selection}");
    let mut failed = Vec::new();
    for (name, run) in rows {
        note(&name);
        let has_passed = catch_unwind(run).is_ok();
        note(format!("{name}: {}", if has_passed { "passed" } else { "FAILED" }));
        failed.extend((!has_passed).then_some(name));
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}

/// Fills a cluster with a backup. In one of three, a member is down for the second half.
fn fill(count: usize, mib: u64, len: u64, percent_min: u64) {
    let backup = tempfile::tempdir().unwrap();
    let mut members = Container::cluster(&vec![mib; count]);
    for member in &mut members {
        member.flags.push(format!("--backup-to={}", backup.path().display()));
    }
    restart(&mut members);
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 100_000 };
    call::<_, pb::LeaseGrantResponse>(&members[0], "Lease/LeaseGrant", &grant);
    let half = mib * MIB / 3 / (len + 150);
    assert!(write(&members, 0..half, len, key));
    members.iter_mut().skip(2).for_each(Container::kill);
    assert!(!write(&members[..count.min(2)], half..mib * MIB / len, len, key));
    members.iter_mut().skip(2).for_each(|member| member.start(&binary()));
    members.iter_mut().for_each(Container::wait_ready);

    let keys = count_keys(&members[0]);
    let percent = (keys * len * 100) as f64 / (mib * MIB) as f64;
    note(format!("  {keys} values fill {percent:.1}% of the memory"));
    assert!(percent >= percent_min as f64);
    expect_output(&members[0], &["alarm", "list"], "NOSPACE");
    expect_output(&members[0], &["doctor"], "the data fills the");
    expect_output(&members[0], &["lease", "keep-alive", "--once", "7"], "keepalived");
    let (is_backed_up, output) = members[0].ctl(&["backup", "now"]);
    assert!(is_backed_up, "{output}");

    note("  restarting");
    restart(&mut members);
    assert!(members.iter().all(|member| count_keys(member) >= keys));
    note("  deleting and rewriting");
    delete(&members[0], key(0)..key(keys / 10));
    wait_for_no_alarm(&members[0]);
    assert!(write(&members, keys / 4..keys, len, key));
    delete(&members[0], key(0)..key(2 * keys));
    restart(&mut members);
    assert!(members.iter().all(|member| count_keys(member) == 0));
    members.iter_mut().for_each(Container::kill);
}

/// Fills a cluster with values whose temporary copies exceed the reserve.
fn oversized(count: usize) {
    const LEN: u64 = 10 * LARGE;
    let backup = tempfile::tempdir().unwrap();
    let mut members = Container::cluster(&vec![256; count]);
    for member in &mut members {
        member.flags.push(format!("--max-request-bytes={}", 10 * MIB));
        member.flags.push(format!("--backup-to={}", backup.path().display()));
    }
    restart(&mut members);
    assert!(!write(&members, 0..256 * MIB / LEN, LEN, key));
    let keys = count_keys(&members[0]);
    note(format!("  {keys} values fit"));
    assert!(keys >= 9);
    assert!(write(&members, keys..keys + 1, LARGE, key), "a smaller write raises no alarm");
    delete(&members[0], key(0)..key(keys / 2));
    assert!(write(&members, 0..2, LEN, key));
    members.iter_mut().for_each(Container::kill);
}

/// The default history makes room for the copies of a large write, through the leader or a follower.
fn history_gives_way() {
    let mut members = Container::cluster(&[256, 256]);
    for member in &mut members {
        member.flags.push(format!("--max-request-bytes={}", 10 * MIB));
    }
    restart(&mut members);
    assert!(write(&members, 0..94, LARGE, key));
    for member in members.chunks(1) {
        assert!(write(member, 0..10, LARGE, key));
        assert!(write(member, 100..101, 10 * LARGE, key));
        delete(&member[0], key(100)..key(101));
    }
    members.iter_mut().for_each(Container::kill);
}

/// Wakes the watchers of a member whose data takes half of its capacity.
fn wake(herd: Herd) {
    let mut members = Container::cluster(&[herd.mib]);
    members[0].flags.push("--unsafe-no-fsync".into());
    members[0].flags.push("--max-connections-per-address=20000".into());
    restart(&mut members);
    let values = members[0].metric("callboard_memory_capacity_bytes") / 2 / MIB;
    assert!(write(&members, 0..values, LARGE, key));
    herd.wake(&members[0]);
    assert!(!herd.is_http2() || !members[0].process().log().contains("NOSPACE"));
    members[0].wait_ready();
    wait_for_no_alarm(&members[0]);
    assert!(write(&members, 0..1, 100, key));
    members[0].kill();
}

/// Opens long polls until the member rejects one for lack of memory.
fn open_polls(member: &Container, request: &[u8]) -> Vec<TcpStream> {
    const POLLS_MAX: usize = 9000;
    assert!(callboard::http::server::files_max() > POLLS_MAX as u64 + 1000, "raise ulimit -n");
    let open = || -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(member.client)?;
        stream.write_all(request)?;
        stream.read_exact(&mut [0])?;
        Ok(stream)
    };
    let polls: Vec<_> = (0..POLLS_MAX).map_while(|_| open().ok()).collect();
    note(format!("  {} long polls fit", polls.len()));
    assert!((500..POLLS_MAX).contains(&polls.len()));
    polls
}

/// Followers that are full of clients still accept a large entry, and the deletion that follows it.
fn crowded_followers() {
    let mut members = Container::cluster(&[512, 128, 128]);
    restart(&mut members);
    let status: pb::StatusResponse = call(&members[0], "Maintenance/Status", &pb::StatusRequest {});
    let id = format!("{:x}", status.header.unwrap().member_id);
    let is_leader = || {
        for member in &members {
            member.ctl(&["move-leader", &id]);
        }
        (members[0].metric("etcd_server_is_leader") == 1).then_some(())
    };
    poll(WAIT / 5, is_leader).expect("the largest member is the leader");
    assert!(write(&members[..1], 0..40, LARGE, key));
    let polls: Vec<_> = members[1..].iter().map(|it| open_polls(it, POLL)).collect();
    assert!(write(&members[..1], 40..41, LARGE, key));
    delete(&members[0], key(0)..key(41));
    drop(polls);
    members.iter_mut().for_each(Container::kill);
}

/// A member that is full of clients rejects further ones, and recovers.
fn many_connections() {
    let mut members = Container::cluster(&[128]);
    restart(&mut members);
    assert!(write(&members, 0..50, LARGE, key));
    let polls = open_polls(&members[0], POLL);
    drop(polls);
    members[0].wait_ready();
    wait_for_no_alarm(&members[0]);
    assert_eq!(count_keys(&members[0]), 50);
    members[0].kill();
}

/// HTTP/2 connections leave the memory for their responses free, so other clients still fit.
fn many_http2_connections() {
    let mut members = Container::cluster(&[256]);
    restart(&mut members);
    let polls = open_polls(&members[0], &http2_poll());
    assert_eq!(members[0].metric(r#"callboard_connections_starved_total{resource="memory"}"#), 1);
    drop((open_polls(&members[0], POLL), polls));
    members[0].wait_ready();
    assert!(write(&members, 0..1, LARGE, key));
    members[0].kill();
}

/// Many connections begin a large put together. Their flow control windows exceed the free memory.
fn burst_of_writes() {
    let mut members = Container::cluster(&[256]);
    restart(&mut members);
    assert!(write(&members, 0..160, LARGE, key));
    let connect = |_| {
        let mut stream = TcpStream::connect(members[0].client).unwrap();
        stream.write_all(&http2_connection(&[])).unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream
    };
    let mut streams: Vec<_> = (0..900).map(connect).collect();
    let headers =
        b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x01\x09localhost\x0f\x10\x10application/grpc";
    let put = framed(&pb::PutRequest { value: vec![0; 300_000].into(), ..Default::default() });
    let mut request = [frame(4, 1, 0, &[]), frame(1, 4, 1, headers)].concat();
    request.extend(put.chunks(16 << 10).take(8).flat_map(|chunk| frame(0, 0, 1, chunk)));
    members[0].process().signal(Signal::STOP);
    for stream in &mut streams {
        stream.write_all(&request).unwrap();
    }
    members[0].process().signal(Signal::CONT);
    let is_rejecting = || {
        let process = members[0].process();
        (process.log().contains("rejecting load") || process.exited().is_some()).then_some(())
    };
    poll(WAIT / 5, is_rejecting).expect("not all of them can wait");
    drop(streams);
    members[0].wait_ready();
    assert!(write(&members, 0..1, LARGE, key));
    members[0].kill();
}

/// A few connections each send thousands of tiny puts, whose streams exceed the free memory.
fn burst_of_streams() {
    const PUTS: u32 = 2000;
    let mut members = Container::cluster(&[256]);
    restart(&mut members);
    assert!(write(&members, 0..168, LARGE, key));
    let headers =
        b"\x83\x86\x04\x14/etcdserverpb.KV/Put\x01\x09localhost\x0f\x10\x10application/grpc";
    let put = framed(&pb::PutRequest { key: "k".into(), ..Default::default() });
    let request = |id| [frame(1, 4, id, headers), frame(0, 1, id, &put)].concat();
    let mut requests = http2_connection(&[]);
    requests.extend((0..PUTS).flat_map(|number| request(2 * number + 1)));
    let address = members[0].client;
    let run = || -> io::Result<()> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(WAIT))?;
        stream.write_all(&requests)?;
        let (mut responses, mut head, mut ended) = (io::BufReader::new(stream), [0; 9], 0);
        while ended < PUTS {
            responses.read_exact(&mut head)?;
            let len = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            io::copy(&mut responses.by_ref().take(len.into()), &mut io::sink())?;
            ended += u32::from(head[3] == 1 && head[4] & 1 == 1);
        }
        Ok(())
    };
    thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| run().expect("every put gets a response"));
        }
    });
    members[0].kill();
}

/// Creates watches on a few connections until the member's memory is exhausted.
fn many_watches(per_stream: usize, key_len: usize) {
    const WATCHES_MAX: usize = 30_000;
    let mut members = Container::cluster(&[96]);
    restart(&mut members);
    assert!(write(&members, 0..45, LARGE, key));
    let connections: Vec<_> = (0..30).map(|_| Grpc::connect(members[0].client)).collect();
    let mut streams = Vec::new();
    let create = |&number: &usize| {
        if number.is_multiple_of(per_stream) {
            let connection = &connections[streams.len() % connections.len()];
            streams.push(connection.stream("/etcdserverpb.Watch/Watch"));
        }
        let key = format!("{number:key_len$}").into();
        let request = CreateRequest(pb::WatchCreateRequest { key, ..Default::default() });
        let stream = streams.last_mut().unwrap();
        stream.send(&pb::WatchRequest { request_union: Some(request) });
        stream.recv::<pb::WatchResponse>().is_ok_and(|it| !it.unwrap().canceled)
    };
    let count = (0..WATCHES_MAX).take_while(create).count();
    note(format!("  {count} watches fit"));
    assert!((500..WATCHES_MAX).contains(&count));
    drop((streams, connections));
    members[0].wait_ready();
    wait_for_no_alarm(&members[0]);
    assert!(write(&members, 0..1, 100, key));
    members[0].kill();
}

/// Upgrades one member at a time, with 330 MiB of values in 512 MiB. No write may be rejected.
fn upgrade(count: usize) {
    const KEYS: u64 = 330 * MIB / 3000;
    let mut members = Container::cluster(&vec![512; count]);
    for member in &mut members {
        member.start(&previous_release());
    }
    for member in &mut members {
        member.wait_ready();
        // The previous release has read its limit. Whether it keeps to it is not under test.
        member.set_limit(1024);
    }
    assert!(write(&members, 0..KEYS, 3000, key));
    let scattered = |number| key(number * 7919 % KEYS);
    for at in 0..count {
        assert!(write(&members, 0..KEYS / 4, 3000, scattered));
        note(format!("  upgrading {}", members[at].name));
        members[at].kill();
        members[at].set_limit(512);
        restart(&mut members[at..=at]);
    }
    assert!(write(&members, 0..2 * KEYS, 3000, scattered));
    restart(&mut members);
    assert!(members.iter().all(|member| count_keys(member) == KEYS));
    members.iter_mut().for_each(Container::kill);
}

/// The smallest voter limits the data even while it is down, but the smallest learner does not.
fn smallest_member() {
    let mut members = Container::cluster(&[512, 512, 128]);
    restart(&mut members);
    for member in &members[..2] {
        wait_for_peer_limit(member, 128);
    }
    members[2].kill();
    restart(&mut members[..2]);
    assert!(!write(&members[..1], 0..128, LARGE, key));
    let is_logged =
        || members[0].process().log().contains("memory is full: member n3").then_some(());
    poll(WAIT, is_logged).unwrap();
    expect_output(&members[0], &["doctor"], "of memory of n3");
    restart(&mut members[2..]);

    note("  starting with too little memory");
    members[2].kill();
    members[2].set_limit(64);
    members[2].start(&binary());
    let needed = expect_memory_error(&mut members[2]);
    members[2].set_limit(needed);
    restart(&mut members[2..]);

    note("  rejoining as a learner");
    let status = pb::StatusRequest {};
    let status: pb::StatusResponse = call(&members[2], "Maintenance/Status", &status);
    members[2].kill();
    let id = format!("{:x}", status.header.unwrap().member_id);
    expect_output(&members[0], &["member", "remove", &id], "removed");
    wait_for_no_alarm(&members[0]);
    let urls = format!("--peer-urls={}", members[2].peer_url);
    expect_output(&members[0], &["member", "add", "n3", "--learner", &urls], "added");
    std::fs::remove_dir_all(members[2].directory.path().join("data")).unwrap();
    members[2].flags.push("--initial-cluster-state=existing".into());
    members[2].set_limit(128);
    members[2].start(&binary());
    expect_output(&members[2], &["get", &key(0), "--keys-only", "--consistency=s"], &key(0));
    assert!(write(&members[..1], 70..130, LARGE, key));
    expect_memory_error(&mut members[2]);
    members.iter_mut().for_each(Container::kill);
}

/// A voter that is added with too little memory for the data does not stop writes.
fn added_voter() {
    let mut members = Container::cluster(&[512, 512, 48]);
    let founders =
        format!("--initial-cluster=n1={},n2={}", members[0].peer_url, members[1].peer_url);
    for member in &mut members[..2] {
        member.flags.pop();
        member.flags.extend([founders.clone(), "--strict-reconfig-check=false".into()]);
    }
    restart(&mut members[..2]);
    assert!(write(&members[..1], 0..50, LARGE, key));
    let urls = format!("--peer-urls={}", members[2].peer_url);
    expect_output(&members[0], &["member", "add", "n3", &urls], "added");
    members[2].flags.push("--initial-cluster-state=existing".into());
    members[2].start(&binary());
    poll(WAIT / 5, || members[2].process().exited()).expect("the data does not fit");
    members.truncate(2);
    assert!(write(&members, 50..54, LARGE, key));
    members.iter_mut().for_each(Container::kill);
}

/// A limit that is raised while a member runs applies on all members.
fn raised_limit() {
    let mut members = Container::cluster(&[512, 96]);
    restart(&mut members);
    wait_for_peer_limit(&members[0], 96);
    members[1].set_limit(512);
    wait_for_peer_limit(&members[0], 512);
    assert!(write(&members, 0..70, LARGE, key));
    members.iter_mut().for_each(Container::kill);
}

fn wait_for_peer_limit(member: &Container, mib: u64) {
    let peers = member.directory.path().join("data/member/peers");
    let line = format!("{}\n", mib * MIB);
    let is_limit = |file: std::fs::DirEntry| {
        std::fs::read_to_string(file.path()).is_ok_and(|text| text == line)
    };
    poll(WAIT / 5, || peers.read_dir().ok()?.flatten().any(is_limit).then_some(())).unwrap();
}

/// Deletes every other key, and fills the member with values that do not fit in the gaps.
fn fragmented() {
    let mut members = Container::cluster(&[256]);
    restart(&mut members);
    assert!(!write(&members, 0..100_000, 9000, |number| key(number % 2 * LARGE + number)));
    delete(&members[0], key(0)..key(LARGE));
    wait_for_no_alarm(&members[0]);
    assert!(!write(&members, 0..256, LARGE, key));
    let mib = members[0].metric("callboard_memory_data_bytes") / MIB;
    assert!(mib >= 185, "only {mib} MiB of data fit, so the gaps have not been closed");
    restart(&mut members);
    members[0].kill();
}

/// A member defragments while a reader holds the originals, and others list keys.
/// Unbounded copies would leave no memory for those lists.
fn defragment_pinned_values(cpu_percent: Option<u64>) {
    const LEN: u64 = 24_000;
    let mut members = Container::cluster(&[256]);
    members[0].flags.push("--stalled-client-timeout=10m".into());
    restart(&mut members);
    assert!(write(&members, 0..140 * MIB / LEN, LEN, key));
    delete(&members[0], key(0)..key(1)); // only versions before a compaction are copied
    let reader = Grpc::connect(members[0].client);
    let mut unread = reader.stream("/etcdserverpb.KV/RangeStream");
    let all = pb::RangeRequest { key: "/k/".into(), range_end: "/k0".into(), ..Default::default() };
    unread.send_bytes(framed(&all), true);
    assert!(unread.recv_bytes().unwrap().is_some());
    if let Some(percent) = cpu_percent {
        members[0].set_cpu_percent(percent);
    }
    let (member, has_ended) = (&members[0], &AtomicBool::new(false));
    let mut peak = 0;
    // While memory is short, the member may reject the command's connection.
    let defragment = || poll(Duration::from_mins(1), || member.ctl(&["defrag"]).0.then_some(()));
    let has_defragmented = thread::scope(|scope| {
        let command = scope.spawn(defragment);
        for _ in 0..8 {
            scope.spawn(|| {
                let mut client = Client::new(member.client).timeout(WAIT);
                while !has_ended.load(Relaxed) && client.get("/kv/k/?prefix").is_ok() {}
            });
        }
        poll(Duration::from_secs(8), || {
            peak = peak.max(member.used_mib());
            None::<()>
        });
        has_ended.store(true, Relaxed);
        drop((unread, reader));
        command.join().unwrap().is_some()
    });
    note(format!("  the process took up to {peak} MiB"));
    let log = members[0].process().log();
    members[0].kill();
    assert!(has_defragmented && !log.contains("did not finish"), "{log}");
}

fn restart(members: &mut [Container]) {
    members.iter_mut().for_each(Container::kill);
    for member in &mut *members {
        member.start(&binary());
    }
    members.iter_mut().for_each(Container::wait_ready);
}

/// Waits until a member exits by itself, and returns the MiB that it asks for.
fn expect_memory_error(member: &mut Container) -> u64 {
    assert_eq!(poll(WAIT, || member.process().exited()).unwrap().code(), Some(1));
    let log = member.process().log();
    member.kill();
    let (_, needs) = log.rsplit_once("it needs ").expect("the log names the memory");
    needs.split(' ').find_map(|word| word.parse().ok()).unwrap()
}
