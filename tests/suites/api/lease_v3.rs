//! Leases, locks and elections of the v3 API, on a single member and on a cluster of three.

use std::time::Duration;

use callboard::http::v3::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseHeader,
};
use callboard::http::v3::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use callboard::http::v3::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use prost::Message;
use test_support::{
    clock::{now, pause, poll},
    cluster::Cluster,
    grpc::{Call, Grpc, Status},
    http::{Client, Request, StreamingResponse, TIMEOUT},
    server::{SHORT_TIMEOUTS, Server},
};

const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";

const UNKNOWN: u32 = 2;
/// The TTL of leases that expire during a test. It outlasts a few requests on a busy machine.
const TTL: i64 = 4;

fn grant(grpc: &Grpc, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
    grpc.unary(GRANT, &LeaseGrantRequest { id, ttl })
}

fn revoke(grpc: &Grpc, id: i64) -> Result<LeaseRevokeResponse, Status> {
    grpc.unary(REVOKE, &LeaseRevokeRequest { id })
}

fn time_to_live(grpc: &Grpc, id: i64) -> LeaseTimeToLiveResponse {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    grpc.unary("/etcdserverpb.Lease/LeaseTimeToLive", &request).unwrap()
}

fn put(grpc: &Grpc, key: &'static str, lease: i64) -> i64 {
    let request = PutRequest { key: key.into(), lease, ..PutRequest::default() };
    revision(grpc.unary::<_, PutResponse>("/etcdserverpb.KV/Put", &request).unwrap().header)
}

fn count(grpc: &Grpc, key: &'static str) -> i64 {
    let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
    grpc.unary::<_, RangeResponse>("/etcdserverpb.KV/Range", &request).unwrap().count
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.expect("a header").revision
}

fn keep_alive(stream: &mut Call, id: i64) -> i64 {
    stream.send(&LeaseKeepAliveRequest { id });
    let response: LeaseKeepAliveResponse = stream.recv().unwrap().expect("a response");
    assert_eq!(response.id, id);
    response.ttl
}

/// Starts an RPC that blocks.
fn start<M: Message>(grpc: &Grpc, path: &str, request: &M) -> Call {
    let mut call = grpc.stream(path);
    call.send(request);
    call.half_close();
    call
}

fn wait_until(condition: impl Fn() -> bool) {
    poll(TIMEOUT, || condition().then_some(())).expect("the condition becomes true");
}

/// Checks that the v2 API shows a key's expiration, and a TTL between `ttl_min` and [`TTL`].
fn assert_v2_shows_ttl(client: &mut Client, key: &str, ttl_min: i64) {
    let shown = client.get(&format!("/v2/keys{key}")).unwrap().text();
    let has_ttl = (ttl_min..=TTL).any(|ttl| shown.contains(&format!(r#""ttl":{ttl},"#)));
    assert!(has_ttl && shown.contains(r#""expiration":""#), "{shown}");
}

fn start_server() -> (Server, Grpc, Client) {
    let server = Server::start(&SHORT_TIMEOUTS);
    let (grpc, client) = (Grpc::connect(server.client_addr()), Client::new(server.client_addr()));
    (server, grpc, client)
}

#[test]
fn responses_match_etcd() {
    let (_server, grpc, mut client) = start_server();
    assert!(grant(&grpc, 7, 9_000_000_001).unwrap_err().is(11, "etcdserver: too large lease TTL"));
    let granted = grant(&grpc, 7, 100).unwrap();
    assert_eq!((granted.id, granted.ttl, revision(granted.header)), (7, 100, 1), "no revision");
    assert!(grant(&grpc, 7, 100).unwrap_err().is(9, "etcdserver: lease already exists"));
    assert_eq!(grant(&grpc, -5, 30).unwrap().id, -5);
    let [chosen, second, third] = [(); 3].map(|()| grant(&grpc, 0, 50).unwrap().id);
    assert!(chosen > 0, "{chosen}");
    let list_ids = |grpc: &Grpc| -> Vec<i64> {
        let list_ids: LeaseLeasesResponse =
            grpc.unary("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest {}).unwrap();
        list_ids.leases.iter().map(|lease| lease.id).collect()
    };
    assert_eq!(list_ids(&grpc), [-5, chosen, second, third, 7], "sorted by expiry");
    assert_eq!(grant(&grpc, 8, -1).unwrap().ttl, 1, "the shortest TTL, longer than an election");
    assert!(revoke(&grpc, 1).unwrap_err().is(5, "etcdserver: requested lease not found"));
    let unknown_lease = time_to_live(&grpc, 1);
    assert_eq!((unknown_lease.id, unknown_lease.ttl, unknown_lease.granted_ttl), (1, -1, 0));
    let mut stream = grpc.stream(KEEP_ALIVE);
    assert_eq!(keep_alive(&mut stream, 1), 0, "unknown, but the stream stays open");
    let renewed = now();
    assert_eq!(keep_alive(&mut stream, 7), 100);
    for id in [7, 1, 7] {
        stream.send(&LeaseKeepAliveRequest { id });
    }
    stream.half_close();
    for (id, ttl) in [(7, 100), (1, 0), (7, 100)] {
        let response: LeaseKeepAliveResponse = stream.recv().unwrap().expect("a response");
        assert_eq!((response.id, response.ttl), (id, ttl));
    }
    assert_eq!(stream.end().code, Some(0));

    put(&grpc, "/b", 7);
    put(&grpc, "/a", 7);
    let lease = time_to_live(&grpc, 7);
    assert_eq!((lease.granted_ttl, lease.keys), (100, vec!["/a".into(), "/b".into()]));
    let ttl_min = 98 - renewed.elapsed().as_secs() as i64;
    assert!((ttl_min..100).contains(&lease.ttl), "{}: some time has passed", lease.ttl);
    let last = put(&grpc, "/c", chosen);
    assert_eq!(revision(revoke(&grpc, 7).unwrap().header), last + 1, "both keys in one revision");
    assert_eq!(revision(revoke(&grpc, chosen).unwrap().header), last + 2);

    client.put("/v2", &[("value", "1"), ("ttl", "70")]).unwrap();
    let v2 = (1 << 62) + last + 3;
    let lease = time_to_live(&grpc, v2);
    assert_eq!(
        (lease.granted_ttl, lease.keys),
        (70, vec!["/v2".into()]),
        "leases of v2 keys are shown"
    );
    assert_eq!(keep_alive(&mut grpc.stream(KEEP_ALIVE), v2), 0, "but only v2 can renew them");
    assert!(revoke(&grpc, v2).unwrap_err().is(5, "etcdserver: requested lease not found"));
}

#[test]
fn an_expired_lease_deletes_all_its_keys_in_one_revision_and_notifies_v2_watchers() {
    let (server, grpc, mut client) = start_server();
    let started = now();
    let id = grant(&grpc, 0, TTL).unwrap().id;
    put(&grpc, "/dir/a", id);
    let last = put(&grpc, "/dir/b", id);
    assert_v2_shows_ttl(&mut client, "/dir/a", 1);
    let watch = Request::new("GET", "/v2/keys/dir/a?wait=true");
    let mut watch = StreamingResponse::open(server.client_addr(), &watch, TIMEOUT).unwrap();
    let line = watch.next_line(TIMEOUT).unwrap().expect("an event");
    let elapsed = started.elapsed();
    let event = String::from_utf8_lossy(&line);
    assert!(event.starts_with(r#"{"action":"expire","node":{"key":"/dir/a""#), "{event}");
    assert!(event.contains(&format!(r#""modifiedIndex":{}"#, last + 1)), "{event}");
    assert!(elapsed >= Duration::from_secs(TTL as u64), "expired after {elapsed:?}");
    assert_eq!((count(&grpc, "/dir/a"), count(&grpc, "/dir/b")), (0, 0));
    assert_eq!(put(&grpc, "x", 0), last + 2, "one revision for both");
    assert_eq!(time_to_live(&grpc, id).ttl, -1);
}

#[test]
fn a_renewed_lease_keeps_its_keys_and_v2_shows_the_ttl() {
    let (_server, grpc, mut client) = start_server();
    let id = grant(&grpc, 0, TTL).unwrap().id;
    put(&grpc, "/kept", id);
    let mut stream = grpc.stream(KEEP_ALIVE);
    let started = now();
    while started.elapsed() < Duration::from_secs(TTL as u64 * 2) {
        assert_eq!(keep_alive(&mut stream, id), TTL);
        pause(); // the test is about time passing
    }
    assert_v2_shows_ttl(&mut client, "/kept", TTL);
    wait_until(|| count(&grpc, "/kept") == 0);
}

#[test]
fn renewed_leases_survive_a_killed_leader_and_others_expire() {
    let mut cluster = Cluster::start(3, &[]);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|&n| n != leader).collect();
    let connect = |cluster: &mut Cluster, n: usize| Grpc::connect(cluster.member(n).client_addr());
    let at_follower = connect(&mut cluster, others[0]);
    let renewed = grant(&at_follower, 0, TTL).unwrap().id;
    let granted = now();
    let not_renewed = grant(&at_follower, 0, TTL).unwrap().id;
    put(&at_follower, "/kept", renewed);
    put(&at_follower, "/left", not_renewed);
    let mut stream = at_follower.stream(KEEP_ALIVE);
    assert_eq!(keep_alive(&mut stream, renewed), TTL, "forwarded to the leader");
    assert_eq!(time_to_live(&at_follower, renewed).granted_ttl, TTL);

    cluster.member(leader).kill();
    let mut ended = None;
    while granted.elapsed() < Duration::from_secs(TTL as u64 * 4) {
        assert_eq!(keep_alive(&mut stream, renewed), TTL, "{:?} after", granted.elapsed());
        if ended.is_none() && count(&at_follower, "/left") == 0 {
            ended = Some(granted.elapsed());
        }
        pause(); // the test is about time passing
    }
    let ended = ended.expect("the lease that is not renewed expires");
    assert!(ended >= Duration::from_secs(TTL as u64), "expired early, after {ended:?}");
    assert_eq!(count(&at_follower, "/kept"), 1);
    assert_eq!(time_to_live(&at_follower, not_renewed).ttl, -1);
    let third = connect(&mut cluster, others[1]);
    assert_eq!(keep_alive(&mut third.stream(KEEP_ALIVE), renewed), TTL);
}

/// Keep-alive streams that wait for a leader wait together and are not rejected, however low the
/// limit for lease requests is.
#[test]
fn keep_alive_streams_survive_an_election() {
    let mut cluster = Cluster::start(3, &["--max-requests-leases=1"]);
    let leader = cluster.leader();
    let grpc = Grpc::connect(cluster.member(leader).client_addr());
    // On a busy machine, an election can interrupt the grant.
    let renewed = poll(TIMEOUT, || grant(&grpc, 0, 60).ok()).expect("a lease").id;
    let mut streams: Vec<Call> = (0..5).map(|_| grpc.stream(KEEP_ALIVE)).collect();
    for stream in &mut streams {
        assert_eq!(keep_alive(stream, renewed), 60);
    }
    cluster.isolate(leader);
    cluster.leader_among(&[(leader + 1) % 3, (leader + 2) % 3]);
    for stream in &mut streams {
        stream.send(&LeaseKeepAliveRequest { id: renewed });
    }
    for stream in &mut streams {
        assert!(stream.is_silent_for(Duration::from_millis(100)), "there is no leader");
    }
    cluster.links.heal();
    for stream in &mut streams {
        let response: LeaseKeepAliveResponse = stream.recv().unwrap().expect("a response");
        assert_eq!(response.ttl, 60);
    }
}

#[test]
fn a_lock_is_passed_on_in_order() {
    let (_server, grpc, _) = start_server();
    let name = || "m".into();
    let lock = |lease| LockRequest { name: name(), lease };
    for id in 1..=4 {
        grant(&grpc, id, 100).unwrap();
    }
    let first: LockResponse = grpc.unary(LOCK, &lock(1)).unwrap();
    assert_eq!(first.key, "m/1");
    let again: LockResponse = grpc.unary(LOCK, &lock(1)).unwrap();
    assert_eq!(again.key, "m/1", "it holds the lock already");
    let start_waiting = |id, key| {
        let call = start(&grpc, LOCK, &lock(id));
        wait_until(|| count(&grpc, key) == 1);
        call
    };
    let mut second = start_waiting(2, "m/2");
    let third = start_waiting(3, "m/3");
    let mut fourth = start_waiting(4, "m/4");
    assert!(second.is_silent_for(Duration::from_millis(50)), "the lock is taken");
    third.cancel();
    wait_until(|| count(&grpc, "m/3") == 0);
    let unlock = |key: &'static str| -> UnlockResponse {
        grpc.unary("/v3lockpb.Lock/Unlock", &UnlockRequest { key: key.into() }).unwrap()
    };
    unlock("m/1");
    let key = |call: &mut Call| call.recv::<LockResponse>().unwrap().expect("the lock").key;
    assert_eq!(key(&mut second), "m/2");
    assert!(fourth.is_silent_for(Duration::from_millis(50)), "the lock is taken");
    revoke(&grpc, 4).unwrap();
    let expired = fourth.end();
    assert!(expired.is(UNKNOWN, "mutex: session is expired"), "{expired:?}");
    revoke(&grpc, 2).unwrap();
    let own_lease: LockResponse = grpc.unary(LOCK, &lock(0)).unwrap();
    let id = i64::from_str_radix(std::str::from_utf8(&own_lease.key[2..]).unwrap(), 16).unwrap();
    assert_eq!(time_to_live(&grpc, id).granted_ttl, 60);

    unlock("m/nobody");
    let rejected = grpc.unary::<_, LockResponse>(LOCK, &lock(99)).unwrap_err();
    assert!(rejected.is(UNKNOWN, "etcdserver: requested lease not found"), "{rejected:?}");
    let no_key = UnlockRequest::default();
    let rejected = grpc.unary::<_, UnlockResponse>("/v3lockpb.Lock/Unlock", &no_key).unwrap_err();
    assert!(rejected.is(UNKNOWN, "etcdserver: key is not provided"), "{rejected:?}");
}

#[test]
fn an_election_passes_leadership_on_in_order() {
    let (_server, grpc, _) = start_server();
    let campaign = |lease, value: &'static str| CampaignRequest {
        name: "e".into(),
        lease,
        value: value.into(),
    };
    let election = LeaderRequest { name: "e".into() };
    let leader = || grpc.unary::<_, LeaderResponse>("/v3electionpb.Election/Leader", &election);
    let proclaim = |leader: Option<LeaderKey>, value: &'static str| {
        let request = ProclaimRequest { leader, value: value.into() };
        grpc.unary::<_, ProclaimResponse>("/v3electionpb.Election/Proclaim", &request)
    };
    let resign = |leader: Option<LeaderKey>| {
        let request = ResignRequest { leader };
        grpc.unary::<_, ResignResponse>("/v3electionpb.Election/Resign", &request)
    };
    let value_of = |response: LeaderResponse| -> String {
        let kv = response.kv.expect("a leader");
        String::from_utf8(kv.value().to_vec()).unwrap()
    };
    for id in 1..=3 {
        grant(&grpc, id, 100).unwrap();
    }
    assert!(leader().unwrap_err().is(UNKNOWN, "election: no leader"));
    let mut observer = start(&grpc, "/v3electionpb.Election/Observe", &election);
    let mut observed = || value_of(observer.recv().unwrap().expect("the leader's value"));
    let first: CampaignResponse = grpc.unary(CAMPAIGN, &campaign(1, "one")).unwrap();
    let first = first.leader.unwrap();
    assert_eq!((first.name.as_ref(), first.key.as_ref(), first.lease), (&b"e"[..], &b"e/1"[..], 1));
    assert_eq!(observed(), "one");
    let again: CampaignResponse = grpc.unary(CAMPAIGN, &campaign(1, "uno")).unwrap();
    assert_eq!(
        again.leader.unwrap().rev,
        first.rev,
        "it is the leader already, and changes its value"
    );
    assert_eq!(observed(), "uno");
    let mut second = start(&grpc, CAMPAIGN, &campaign(2, "two"));
    wait_until(|| count(&grpc, "e/2") == 1);
    let mut third = start(&grpc, CAMPAIGN, &campaign(3, "three"));
    wait_until(|| count(&grpc, "e/3") == 1);
    proclaim(Some(first.clone()), "eins").unwrap();
    assert_eq!((observed().as_str(), value_of(leader().unwrap()).as_str()), ("eins", "eins"));
    let another = LeaderKey { rev: first.rev + 1, ..first.clone() };
    assert!(proclaim(Some(another.clone()), "x").unwrap_err().is(UNKNOWN, "election: not leader"));
    let missing = "\"leader\" field must be provided";
    assert!(proclaim(None, "x").unwrap_err().is(UNKNOWN, missing));
    assert!(resign(None).unwrap_err().is(UNKNOWN, missing));
    resign(Some(another)).unwrap();
    assert_eq!(value_of(leader().unwrap()), "eins", "the other leader key is unknown");
    assert!(second.is_silent_for(Duration::from_millis(50)), "there is a leader");
    revoke(&grpc, 2).unwrap();
    assert_eq!(second.end().code, Some(UNKNOWN), "its lease was revoked");
    resign(Some(first)).unwrap();
    let elected: CampaignResponse = third.recv().unwrap().expect("an election");
    assert_eq!(elected.leader.unwrap().key, "e/3");
    assert_eq!((observed().as_str(), value_of(leader().unwrap()).as_str()), ("three", "three"));
}
