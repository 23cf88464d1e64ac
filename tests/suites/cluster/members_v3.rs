//! The v3 Cluster service on real members, and Maintenance calls that concern a cluster.

use std::time::Duration;

use callboard::http::v3::methods::{Streaming, Unary};
use callboard::http::v3::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, Member, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest,
    MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest,
    MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    StatusRequest, StatusResponse,
};
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    grpc::{Grpc, Status},
    http::Request,
    server::Server,
};

const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const FAILED_PRECONDITION: u32 = 9;
const UNAVAILABLE: u32 = 14;

const NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";

fn add(grpc: &Grpc, urls: &[&str], is_learner: bool) -> Result<MemberAddResponse, Status> {
    let peer_ur_ls = urls.iter().map(ToString::to_string).collect();
    let request = MemberAddRequest { peer_ur_ls, is_learner };
    grpc.unary("/etcdserverpb.Cluster/MemberAdd", &request)
}

fn remove(grpc: &Grpc, id: u64) -> Result<MemberRemoveResponse, Status> {
    grpc.unary("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id })
}

fn promote(grpc: &Grpc, id: u64) -> Result<MemberPromoteResponse, Status> {
    grpc.unary("/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id })
}

fn update(grpc: &Grpc, id: u64, url: &str) -> Result<MemberUpdateResponse, Status> {
    let request = MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
    grpc.unary("/etcdserverpb.Cluster/MemberUpdate", &request)
}

fn list(grpc: &Grpc, linearizable: bool) -> Result<Vec<Member>, Status> {
    let request = MemberListRequest { linearizable };
    let response: MemberListResponse = grpc.unary("/etcdserverpb.Cluster/MemberList", &request)?;
    assert_no_revision(response.header);
    Ok(response.members)
}

fn status(grpc: &Grpc) -> StatusResponse {
    grpc.unary("/etcdserverpb.Maintenance/Status", &StatusRequest {}).unwrap()
}

fn assert_no_revision(header: Option<ResponseHeader>) {
    let header = header.expect("a header");
    assert_eq!(header.revision, 0);
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
}

fn assert_rejected(result: Result<impl std::fmt::Debug, Status>, code: u32, text: &str) {
    let status = result.expect_err(text);
    assert!(status.is(code, text), "{status:?} instead of {text}");
}

/// Repeats a membership change until `--strict-reconfig-check` accepts it, which needs a stable
/// cluster.
fn retry_until_stable<T>(mut call: impl FnMut() -> Result<T, Status>) -> T {
    let mut last = None;
    let response = poll(SETTLE, || match call() {
        Ok(response) => Some(response),
        Err(status) => {
            assert_eq!(status.code, Some(UNAVAILABLE), "{status:?}");
            last = Some(status);
            None
        }
    });
    response.unwrap_or_else(|| panic!("{last:?}"))
}

#[test]
fn a_single_member_can_be_listed_and_changed() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let members = list(&grpc, true).unwrap();
    let [own] = &members[..] else { panic!("{members:?}") };
    assert_eq!(own.name, "n1");
    assert_eq!(own.peer_ur_ls, [format!("http://{}", server.peer_addr())]);
    assert_eq!(own.client_ur_ls, [format!("http://{}", server.client_addr())]);
    assert_eq!(list(&grpc, false).unwrap(), members);

    let invalid_urls = "etcdserver: given member URLs are invalid";
    for urls in [&[][..], &["http://a"], &["a:1"], &["http://a:1/x"], &["http://b:1", "ftp://a:1"]]
    {
        assert_rejected(add(&grpc, urls, false), INVALID_ARGUMENT, invalid_urls);
    }
    let existing_url = [own.peer_ur_ls[0].as_str()];
    let exists = "etcdserver: Peer URLs already exists";
    assert_rejected(add(&grpc, &existing_url, false), FAILED_PRECONDITION, exists);
    let not_enough_members =
        "etcdserver: re-configuration failed due to not enough started members";
    assert_rejected(remove(&grpc, own.id), UNKNOWN, not_enough_members);
    let voter = "etcdserver: can only promote a learner member";
    assert_rejected(promote(&grpc, own.id), FAILED_PRECONDITION, voter);
    let unknown = "etcdserver: member not found";
    assert_rejected(remove(&grpc, 7), NOT_FOUND, unknown);
    assert_rejected(promote(&grpc, 7), NOT_FOUND, unknown);
    assert_rejected(update(&grpc, 7, "http://a:1"), NOT_FOUND, unknown);

    // A learner that never starts does no harm and cannot be promoted.
    let added = add(&grpc, &["http://127.0.0.1:9", " http://127.0.0.1:8"], true).unwrap();
    assert_no_revision(added.header);
    let member = added.member.unwrap();
    assert_eq!(member.peer_ur_ls, ["http://127.0.0.1:8", "http://127.0.0.1:9"]);
    assert!(member.is_learner && member.name.is_empty());
    assert!(added.members.contains(&member) && added.members.len() == 2);
    let too_many_learners = "etcdserver: too many learner members in cluster";
    assert_rejected(
        add(&grpc, &["http://127.0.0.1:7"], true),
        FAILED_PRECONDITION,
        too_many_learners,
    );
    assert_rejected(promote(&grpc, member.id), FAILED_PRECONDITION, NOT_READY);
    let updated = update(&grpc, member.id, "http://127.0.0.1:6").unwrap();
    let found = updated.members.iter().find(|found| found.id == member.id).unwrap();
    assert!(found.is_learner, "it is still a learner");
    assert_eq!(found.peer_ur_ls, ["http://127.0.0.1:6"]);
    let removed = remove(&grpc, member.id).unwrap();
    assert_eq!(removed.members, members);
    assert_rejected(remove(&grpc, member.id), NOT_FOUND, unknown);
}

#[test]
fn a_learner_is_promoted_after_it_has_caught_up() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let follower = Grpc::connect(cluster.client((leader + 1) % 3).addr());
    // Writes enough entries that a member without any of them counts as behind.
    for n in 0..50 {
        let request =
            PutRequest { key: format!("k{n}").into(), value: "v".into(), ..PutRequest::default() };
        let _: PutResponse = follower.unary("/etcdserverpb.KV/Put", &request).unwrap();
    }
    let added = retry_until_stable(|| add(&follower, &["http://127.0.0.1:9"], true));
    let absent_id = added.member.unwrap().id;
    let leader_client = Grpc::connect(cluster.client(leader).addr());
    assert_rejected(promote(&follower, absent_id), FAILED_PRECONDITION, NOT_READY);
    assert_rejected(promote(&leader_client, absent_id), FAILED_PRECONDITION, NOT_READY);
    remove(&follower, absent_id).unwrap();

    let n = cluster.join(leader, r#","isLearner":true"#);
    let learner = Grpc::connect({
        cluster.member(n).wait_listening();
        cluster.client(n).addr()
    });
    let id = u64::from_str_radix(&cluster.id(n), 16).unwrap();
    let is_learner = poll(SETTLE, || status(&learner).is_learner.then_some(()));
    is_learner.expect("the member knows that it is a learner");
    let only_voters = "etcdserver: rpc not supported for learner";
    assert_rejected(list(&learner, false), FAILED_PRECONDITION, only_voters);
    assert_learner_serves_only_stale_reads(&learner, only_voters);
    // Clients before 3.6 only try another member after UNAVAILABLE.
    for (version, code) in [("3.5.30", UNAVAILABLE), ("3.6.0", FAILED_PRECONDITION)] {
        let (metadata, path) =
            ([("client-api-version", version)], "/etcdserverpb.Cluster/MemberList");
        let request = MemberListRequest::default();
        assert_rejected(
            learner.unary_with::<_, MemberListResponse>(&metadata, path, &request),
            code,
            only_voters,
        );
    }
    let promoted = poll(SETTLE, || match promote(&follower, id) {
        Ok(response) => Some(response),
        Err(status) => {
            assert!(status.is(FAILED_PRECONDITION, NOT_READY), "{status:?}");
            None
        }
    });
    let promoted = promoted.expect("the learner catches up");
    assert!(promoted.members.len() > 1, "{promoted:?}");
    assert!(promoted.members.iter().all(|member| !member.is_learner));
    let learned = poll(SETTLE, || (!status(&learner).is_learner).then_some(()));
    learned.expect("the member knows that it was promoted");
    assert_eq!(list(&learner, true).unwrap().len(), 4);
}

/// A learner serves only reads that may be stale, status and snapshots.
fn assert_learner_serves_only_stale_reads(learner: &Grpc, only_voters: &str) {
    let range = |serializable| {
        let request = RangeRequest { key: "k1".into(), serializable, ..RangeRequest::default() };
        learner.unary::<_, RangeResponse>("/etcdserverpb.KV/Range", &request)
    };
    assert_rejected(range(false), FAILED_PRECONDITION, only_voters);
    let found = poll(SETTLE, || range(true).unwrap().kvs.into_iter().next());
    assert_eq!(found.expect("the learner has the key").key(), b"k1");
    for (rpc, _, _) in Unary::ALL
        .iter()
        .filter(|row| !matches!(row.0, Unary::Range | Unary::Status | Unary::Authenticate))
        .filter(|row| !matches!(row.0, Unary::ListTracked | Unary::Defragment))
    {
        let response = learner.unary::<_, RangeResponse>(rpc.grpc_path(), &RangeRequest::default());
        assert_rejected(response, FAILED_PRECONDITION, only_voters);
    }
    for (rpc, path, _) in Streaming::ALL {
        let mut call = learner.stream(path);
        call.send(&RangeRequest::default());
        call.half_close();
        if *rpc == Streaming::Snapshot {
            assert!(call.recv_bytes().unwrap().is_some_and(|chunk| !chunk.is_empty()));
            continue;
        }
        let status = call.end();
        assert!(status.is(FAILED_PRECONDITION, only_voters), "{path}: {status:?}");
    }
}

/// The members that respond must form a quorum even while the new member is absent: three of five
/// do, three of six do not.
#[test]
fn a_member_is_added_while_another_is_down() {
    let mut cluster = Cluster::start(4, &[]);
    let down = (cluster.leader() + 1) % 4;
    cluster.id(down); // waits until its name is known
    cluster.member(down).terminate();
    let at = cluster.leader();
    let grpc = Grpc::connect(cluster.client(at).addr());
    let added = retry_until_stable(|| add(&grpc, &["http://127.0.0.1:1"], false));
    assert_eq!(added.members.len(), 5);
    assert_rejected(
        add(&grpc, &["http://127.0.0.1:2"], true),
        UNAVAILABLE,
        "etcdserver: unhealthy cluster",
    );
    remove(&grpc, added.member.unwrap().id).unwrap();
    let post = Request::new("POST", "/v2/members")
        .header("Content-Type", "application/json")
        .body(r#"{"peerURLs":["http://127.0.0.1:3"]}"#);
    assert_eq!(cluster.client(at).send(&post).unwrap().status(), 201, "v2 uses the same rule");
    assert_eq!(
        cluster.client(at).send(&post).unwrap().status(),
        500,
        "the second addition is refused by the same rule"
    );
}

#[test]
fn leadership_is_transferred_and_all_members_have_the_same_hash() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let grpcs: Vec<Grpc> = (0..3).map(|n| Grpc::connect(cluster.client(n).addr())).collect();
    let target = (leader + 1) % 3;
    let target_id = u64::from_str_radix(&cluster.id(target), 16).unwrap();
    let path = "/etcdserverpb.Maintenance/MoveLeader";
    let to = |target_id| MoveLeaderRequest { target_id };
    let not_leader = grpcs[target].unary::<_, MoveLeaderResponse>(path, &to(target_id));
    assert_rejected(not_leader, FAILED_PRECONDITION, "etcdserver: not leader");
    let nobody = grpcs[leader].unary::<_, MoveLeaderResponse>(path, &to(0));
    assert_rejected(nobody, FAILED_PRECONDITION, "etcdserver: bad leader transferee");
    let _: MoveLeaderResponse = grpcs[leader].unary(path, &to(target_id)).unwrap();
    assert_eq!(status(&grpcs[leader]).leader, target_id);

    for n in 0..30 {
        let key = format!("k{}", n % 7).into();
        let request = PutRequest { key, value: format!("{n}").into(), ..PutRequest::default() };
        let _: PutResponse = grpcs[n % 3].unary("/etcdserverpb.KV/Put", &request).unwrap();
    }
    let path = "/etcdserverpb.Maintenance/HashKV";
    let hash = |n: usize, revision: i64| {
        // A member that is behind does not know the revision yet.
        let hashed = poll(Duration::from_secs(10), || {
            grpcs[n].unary::<_, HashKvResponse>(path, &HashKvRequest { revision }).ok()
        });
        hashed.expect("the member catches up").hash
    };
    for revision in [31, 20] {
        assert_eq!(hash(0, revision), hash(1, revision));
        assert_eq!(hash(0, revision), hash(2, revision));
    }
    assert_ne!(hash(0, 31), hash(0, 20));
}

#[test]
fn leadership_transfer_hands_over_the_remaining_ttl() {
    // With the default timeouts, there is no election that would restore the TTL.
    let cluster = Cluster::start(3, &[]);
    let post = |n: usize, path: &str, body: &str| {
        let response = cluster.client(n).send(&Request::new("POST", path).body(body)).unwrap();
        assert_eq!(response.status(), 200, "{}", response.text());
        serde_json::from_str::<serde_json::Value>(&response.text()).unwrap()
    };
    let left = || {
        let response = post(0, "/v3/lease/timetolive", r#"{"ID":7}"#);
        response["TTL"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let transfer = || {
        let leader = cluster.leader();
        let target = u64::from_str_radix(&cluster.id((leader + 1) % 3), 16).unwrap();
        post(leader, "/v3/maintenance/transfer-leadership", &format!(r#"{{"targetID":{target}}}"#));
    };
    post(0, "/v3/lease/grant", r#"{"ID":7,"TTL":200}"#);
    poll(SETTLE, || (left() <= 195).then_some(())).expect("time passes");
    transfer();
    let handed_over = left();
    assert!(handed_over <= 196, "{handed_over}");
    // A renewal cancels the checkpoint.
    post(0, "/v3/lease/keepalive", r#"{"ID":7}"#);
    transfer();
    assert!(left() > handed_over);
}

#[test]
fn a_leader_has_a_successor_when_its_removal_succeeds() {
    for is_forwarded in [false, true] {
        let mut cluster = Cluster::start(2, &["--strict-reconfig-check=false"]);
        let leader = cluster.leader();
        let [leader_id, other_id] =
            [leader, 1 - leader].map(|n| u64::from_str_radix(&cluster.id(n), 16).unwrap());
        let [own, other] = [leader, 1 - leader].map(|n| Grpc::connect(cluster.client(n).addr()));
        let response = remove(if is_forwarded { &other } else { &own }, leader_id).unwrap();
        cluster[leader].kill();
        assert_eq!((response.members.len(), status(&other).leader), (1, other_id));
        cluster.put(1 - leader, "/alone", "yes");
    }
}

#[test]
fn a_promoted_learner_is_no_longer_reported_as_receiving_a_snapshot() {
    // With slow ticks, the snapshot and the promotion fall between two of them.
    let mut cluster = Cluster::start(1, &["--heartbeat-interval=2000", "--election-timeout=10000"]);
    let leader = Grpc::connect(cluster.client(0).addr());
    cluster.join(0, r#","isLearner":true"#);
    let id = list(&leader, false).unwrap().iter().find(|it| it.is_learner).unwrap().id;
    poll(SETTLE, || promote(&leader, id).ok()).expect("the learner catches up");
    let metrics = cluster.client(0).get("/metrics").unwrap().text();
    assert!(!metrics.contains("callboard_peer_snapshot_size_bytes{"), "{metrics}");
    cluster.member(0).wait_for_log("sent snapshot");
}
