//! A leader whose followers do not respond serves no linearizable read on any API, but still serves
//! serializable reads.

use std::fs;
use std::thread;

use callboard::http::v3::methods::Unary;
use callboard::http::v3::pb::{etcdserverpb as pb, v3electionpb};
use prost::Message;
use rustix::process::Signal;
use test_drivers::rpc_samples::{put, sample_request};
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::{Grpc, Status, frame},
    http::Request,
    server::Server,
};

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const UNKNOWN: u32 = 2;
const UNAVAILABLE: u32 = 14;

/// RPCs whose [`sample_request`] a member serves or rejects from its local state. All other RPCs,
/// including new ones, must fail without a quorum.
const LOCAL: [Unary; 17] = [
    Unary::GetWriteLimits,
    Unary::MemberAdd,
    Unary::AddReplica,
    Unary::MemberRemove,
    Unary::MemberUpdate,
    Unary::MemberList,
    Unary::MemberPromote,
    Unary::Status,
    Unary::Defragment,
    Unary::Hash,
    Unary::HashKV,
    Unary::MoveLeader,
    Unary::StoreCopy,
    Unary::ImportUser,
    Unary::Authenticate,
    Unary::RevokeToken,
    Unary::RoleGrantPermission,
];

/// Linearizable reads over HTTP: method, target, body.
const HTTP_READS: [(&str, &str, &str); 7] = [
    ("GET", "/v2/keys/k?quorum=true", ""),
    ("GET", "/kv/k", ""),
    ("GET", "/kv/?prefix", ""),
    ("POST", "/v3/kv/range", r#"{"key":"L2s="}"#),
    ("POST", "/v3/cluster/member/list", r#"{"linearizable":true}"#),
    ("GET", "/health", ""),
    ("GET", "/readyz/linearizable_read", ""),
];

/// Reads over HTTP that may be old, and a part of each response.
const OLD_HTTP_READS: [(&str, &str); 4] = [
    ("/v2/keys/k", r#""value":"v""#),
    ("/kv/k?serializable", "v"),
    ("/health?serializable=true", r#""health":"true""#),
    ("/readyz/serializable_read", "ok"),
];

fn range(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: "/k".into(), serializable, ..pb::RangeRequest::default() }
}

/// A transaction that only reads.
fn txn(serializable: bool) -> pb::TxnRequest {
    let request = Some(pb::request_op::Request::RequestRange(range(serializable)));
    pb::TxnRequest { success: vec![pb::RequestOp { request }], ..pb::TxnRequest::default() }
}

/// Linearizable reads that [`sample_request`] does not have: name, path, encoded request.
fn more_reads() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let old = pb::RangeRequest { revision: 2, ..range(false) };
    let observe = v3electionpb::LeaderRequest { name: "in/e".into() };
    vec![
        ("a range", RANGE, range(false).encode_to_vec()),
        ("a range of an old revision", RANGE, old.encode_to_vec()),
        ("a range in parts", "/etcdserverpb.KV/RangeStream", range(false).encode_to_vec()),
        ("a transaction that only reads", TXN, txn(false).encode_to_vec()),
        ("members", MEMBER_LIST, pb::MemberListRequest { linearizable: true }.encode_to_vec()),
        (
            "the TTL of a lease",
            "/etcdserverpb.Lease/LeaseTimeToLive",
            pb::LeaseTimeToLiveRequest { id: 7, keys: false }.encode_to_vec(),
        ),
        ("alarms", "/etcdserverpb.Maintenance/Alarm", pb::AlarmRequest::default().encode_to_vec()),
        ("the leader of an election", "/v3electionpb.Election/Observe", observe.encode_to_vec()),
    ]
}

/// Returns whether etcd's code and message indicate a missing quorum. Locks and elections have no
/// specific codes.
fn is_without_quorum(path: &str, status: &Status) -> bool {
    let is_lock_or_election = path.starts_with("/v3");
    let code = if is_lock_or_election { UNKNOWN } else { UNAVAILABLE };
    let texts = [
        "etcdserver: no leader",
        "etcdserver: request timed out",
        "election: observe closed early",
    ];
    status.code == Some(code) && texts.iter().any(|text| status.message.starts_with(text))
}

/// Stops a member's process, and returns once none of its threads runs.
fn stop(member: &Server) {
    member.signal(Signal::STOP);
    let threads = format!("/proc/{}/task", member.pid());
    let is_stopped =
        |stat: String| stat.rsplit_once(") ").is_some_and(|end| end.1.starts_with('T'));
    let stopped = poll(SETTLE, || {
        let mut stats = fs::read_dir(&threads).unwrap().map(|thread| {
            fs::read_to_string(thread.unwrap().path().join("stat")).unwrap_or_default()
        });
        stats.all(is_stopped).then_some(())
    });
    stopped.expect("its threads stop");
}

#[test]
fn a_leader_without_a_quorum_serves_only_serializable_reads() {
    let mut cluster = Cluster::start(3, &["--bcrypt-cost=4"]);
    let leader = cluster.leader();
    cluster.put(leader, "/k", "v");
    let grpc = Grpc::connect(cluster.client(leader).addr());
    let lease = pb::LeaseGrantRequest { id: 7, ttl: 1000 };
    let _: pb::LeaseGrantResponse = grpc.unary("/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    // Leads the election of `sample_request` and of `more_reads`.
    let _: pb::PutResponse = grpc.unary("/etcdserverpb.KV/Put", &put("in/e/1")).unwrap();
    for follower in (0..3).filter(|&n| n != leader) {
        stop(cluster.member(follower));
    }

    let rows = Unary::ALL.iter().filter(|(rpc, ..)| !LOCAL.contains(rpc));
    let rows = rows.map(|&(rpc, path, _)| (path, path, sample_request(rpc, "k").message));
    let calls: Vec<_> = more_reads().into_iter().chain(rows).collect();
    let (cluster, grpc) = (&cluster, &grpc);
    // Send them concurrently, because each fails only after a timeout.
    let wrong: Vec<String> = thread::scope(|scope| {
        let calls = calls.iter().map(|(name, path, message)| {
            scope.spawn(move || {
                let mut call = grpc.stream(path);
                call.send_bytes(frame(0, message), true);
                match call.recv_bytes() {
                    Err(status) if is_without_quorum(path, &status) => None,
                    response => Some(format!("{name}: {response:?}")),
                }
            })
        });
        let requests = HTTP_READS.iter().map(|&(method, target, body)| {
            scope.spawn(move || {
                let request = Request::new(method, target).body(body);
                let response = cluster.client(leader).send(&request).unwrap();
                let (status, text) = (response.status(), response.text());
                (status < 500).then(|| format!("{method} {target}: {status} {text}"))
            })
        });
        let pending: Vec<_> = calls.chain(requests).collect();
        old_reads_are_answered(cluster, grpc, leader);
        pending.into_iter().filter_map(|request| request.join().unwrap()).collect()
    });
    assert!(wrong.is_empty(), "answered without a quorum:\n{}", wrong.join("\n"));
    old_reads_are_answered(cluster, grpc, leader);
}

fn old_reads_are_answered(cluster: &Cluster, grpc: &Grpc, leader: usize) {
    let found: pb::RangeResponse = grpc.unary(RANGE, &range(true)).unwrap();
    assert_eq!(found.kvs[0].value(), b"v");
    let found: pb::TxnResponse = grpc.unary(TXN, &txn(true)).unwrap();
    assert_eq!(found.responses.len(), 1);
    let request = pb::MemberListRequest { linearizable: false };
    let found: pb::MemberListResponse = grpc.unary(MEMBER_LIST, &request).unwrap();
    assert_eq!(found.members.len(), 3);
    for (target, part) in OLD_HTTP_READS {
        let response = cluster.client(leader).get(target).unwrap();
        let (status, text) = (response.status(), response.text());
        assert!(status == 200 && text.contains(part), "{target}: {status} {text}");
    }
}

#[test]
fn members_with_swapped_directories_say_so() {
    let mut cluster = Cluster::start(2, &[]);
    let [one, other] = [0, 1].map(|n| cluster.member(n).data_dir());
    (0..2).for_each(|n| cluster.member(n).kill());
    let aside = one.with_extension("aside");
    for (from, to) in [(&one, &aside), (&other, &one), (&aside, &other)] {
        std::fs::rename(from, to).unwrap();
    }
    (0..2).for_each(|n| cluster.member(n).spawn());
    for n in 0..2 {
        cluster.member(n).wait_for_log("Check whether data directories or addresses were swapped");
        cluster.eventually(n, |client| {
            let page = client.get("/metrics").ok()?.text();
            page.contains("callboard_unavailable{reason=\"wrong_peer_url\"} 1").then_some(())
        });
    }
    let doctor = String::from_utf8(cluster.command(&[0, 1], &["doctor"]).stdout).unwrap();
    assert!(doctor.contains("runs at the peer URL of another member"), "{doctor}");
    assert!(!doctor.contains("curl"), "{doctor}");
}

#[test]
fn a_command_waits_for_a_leader_although_its_last_endpoint_is_a_learner() {
    let mut cluster = Cluster::start(2, &[]);
    let learner = cluster.join(0, r#","isLearner":true"#);
    cluster[learner].wait_for_log("ready to serve client requests");
    cluster.member(1).kill();
    cluster.eventually(0, |client| {
        client.get("/health").ok().filter(|response| response.text().contains("RAFT NO LEADER"))
    });
    let output = cluster.command(&[0, learner], &["--debug", "put", "k", "v"]);
    let (log, voter) = (String::from_utf8_lossy(&output.stderr), cluster.client(0).addr());
    let last_attempt = log.lines().rfind(|line| line.contains("KV/Put ")).expect(&log);
    assert!(last_attempt.contains(&format!("{voter} ")), "{log}");
}
