//! Members, alarms and peers as clients see and change them. Statuses, bodies and messages were
//! recorded from etcd clusters with one and three members.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use callboard::{
    clock::wall_clock,
    command::{AlarmKind, Command, MemberChange},
    published::PeerStatus,
    types::MemberId,
};

use super::{
    client::{Client, Response},
    member::{Limits, Member},
};

const INTERNAL_ERROR: &str = r#"{"message":"Internal Server Error"}"#;

/// Sends a request with a JSON body on a new connection.
pub async fn send_json(member: &Member, method: &str, path: &str, body: &str) -> Response {
    let mut client = Client::connect(member.clients).await;
    let kind = "Content-Type: application/json";
    let len = body.len();
    let head =
        format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\n{kind}\r\nContent-Length: {len}");
    client.send_bytes(format!("{head}\r\n\r\n{body}").as_bytes()).await;
    client.read_response(method).await
}

async fn get(member: &Member, path: &str) -> Response {
    Client::connect(member.clients).await.request("GET", path, "").await
}

fn status_and_body(response: &Response) -> (u16, &str) {
    (response.status, &response.body)
}

/// Returns the ID of the member that was added.
fn id_in(response: &Response) -> String {
    assert_eq!(response.status, 201, "{}", response.body);
    response.body.split('"').nth(3).expect("an id").to_owned()
}

/// Adds a second member and publishes its name, as if it had started.
async fn add_second_member(member: &Member) {
    let id = MemberId(0xb);
    let peer_urls = vec!["http://127.0.0.1:3380".to_owned()];
    member
        .propose(Command::Members(MemberChange::Add {
            id,
            peer_urls,
            learner: false,
            learners_max: None,
        }))
        .await;
    let client_urls = vec!["http://127.0.0.1:1379".to_owned()];
    member.propose(Command::PublishMember { id, name: "two".to_owned(), client_urls }).await;
}

fn set_peer_status(member: &Member, id: u64) -> Arc<PeerStatus> {
    let status = Arc::new(PeerStatus::default());
    let peers = BTreeMap::from([(MemberId(id), Arc::clone(&status))]);
    member.api.published.peers.store(Arc::new(peers));
    status
}

#[actix::test]
async fn a_member_is_added_updated_and_removed() {
    let member = Member::start(Limits::default()).await;
    let urls = r#"{"peerURLs":["http://127.0.0.1:2","http://127.0.0.1:1"],"name":"x"}"#;
    let added = send_json(&member, "POST", "/v2/members", urls).await;
    let id = id_in(&added);
    let shown =
        |urls: &str| format!(r#"{{"id":"{id}","name":"","peerURLs":[{urls}],"clientURLs":[]}}"#);
    assert_eq!(added.body, shown(r#""http://127.0.0.1:1","http://127.0.0.1:2""#) + "\n");
    assert_eq!(added.header("X-Etcd-Cluster-Id"), Some("c0ffee"));
    // Only one of two members has started, so a third would leave the cluster without a quorum.
    // This is checked before anything else.
    let other = r#"{"peerURLs":["http://127.0.0.1:3"]}"#;
    for body in [urls, other] {
        let rejected = send_json(&member, "POST", "/v2/members", body).await;
        assert_eq!(status_and_body(&rejected), (500, INTERNAL_ERROR), "{body}");
    }
    let path = format!("/v2/members/{id}");
    let conflict = r#"{"peerURLs":["http://127.0.0.1:2380"]}"#;
    let conflict = send_json(&member, "PUT", &path, conflict).await;
    assert_eq!(status_and_body(&conflict), (409, r#"{"message":"membership: peerURL exists"}"#));
    assert_eq!(status_and_body(&send_json(&member, "PUT", &path, other).await), (204, ""));
    let listing = get(&member, "/v2/members").await.body;
    assert!(listing.contains(&shown(r#""http://127.0.0.1:3""#)), "{listing}");
    assert_eq!(
        status_and_body(&send_json(&member, "DELETE", "/v2/members/a", "").await),
        (500, INTERNAL_ERROR)
    );
    assert_eq!(status_and_body(&send_json(&member, "DELETE", &path, "").await), (204, ""));
    let removed = format!(r#"{{"message":"Member permanently removed: {id}"}}"#);
    for id in [id.clone(), id.to_uppercase(), format!("0{id}")] {
        let response = send_json(&member, "DELETE", &format!("/v2/members/{id}"), "").await;
        assert_eq!(status_and_body(&response), (410, &*removed), "{id}");
    }
    assert_eq!(
        status_and_body(&send_json(&member, "PUT", &path, other).await),
        (500, INTERNAL_ERROR)
    );
    let unknown = send_json(&member, "PUT", "/v2/members/0abc", other).await;
    assert_eq!(status_and_body(&unknown), (404, r#"{"message":"No such member: abc"}"#));
    assert!(!get(&member, "/v2/members").await.body.contains(&id));
}

#[actix::test]
async fn changes_wait_until_all_peers_have_been_connected_for_a_while() {
    let member = Member::start(Limits::default()).await;
    add_second_member(&member).await;
    let machines = get(&member, "/v2/machines").await.body;
    assert_eq!(machines, "http://127.0.0.1:1379, http://127.0.0.1:2379");
    let body = r#"{"peerURLs":["http://127.0.0.1:1"]}"#;
    assert_eq!(
        status_and_body(&send_json(&member, "POST", "/v2/members", body).await),
        (500, INTERNAL_ERROR)
    );
    let peer = set_peer_status(&member, 0xb);
    peer.mark_active(wall_clock());
    assert_eq!(
        status_and_body(&send_json(&member, "POST", "/v2/members", body).await),
        (500, INTERNAL_ERROR)
    );
    assert_eq!(
        status_and_body(&send_json(&member, "DELETE", "/v2/members/b", "").await),
        (500, INTERNAL_ERROR)
    );
    peer.active_since.fetch_sub(6_000_000_000, Ordering::AcqRel);
    let id = id_in(&send_json(&member, "POST", "/v2/members", body).await);
    assert_eq!(send_json(&member, "DELETE", &format!("/v2/members/{id}"), "").await.status, 204);
    // A member that is down can be removed at once.
    peer.mark_inactive();
    assert_eq!(
        status_and_body(&send_json(&member, "DELETE", "/v2/members/b", "").await),
        (204, "")
    );
    assert_eq!(get(&member, "/v2/members/leader").await.status, 200);
}

#[actix::test]
async fn learners_are_added_and_listed() {
    let member = Member::start(Limits::default()).await;
    let learner =
        |port: u16| format!(r#"{{"peerURLs":["http://127.0.0.1:{port}"],"isLearner":true}}"#);
    let added = send_json(&member, "POST", "/v2/members", &learner(1)).await;
    let id = id_in(&added);
    assert!(added.body.ends_with("\"clientURLs\":[],\"isLearner\":true}\n"), "{}", added.body);
    assert_eq!(get(&member, "/v2/members").await.body.matches("isLearner").count(), 1);
    let second_learner = send_json(&member, "POST", "/v2/members", &learner(2)).await;
    let text = r#"{"message":"membership: too many learner members in cluster"}"#;
    assert_eq!(status_and_body(&second_learner), (409, text));
    assert_eq!(send_json(&member, "DELETE", &format!("/v2/members/{id}"), "").await.status, 204);
    assert_eq!(get(&member, "/readyz/non_learner").await.status, 200);
}

#[actix::test]
async fn a_learner_is_not_ready() {
    let member = Member::start(Limits { learner: true, ..Limits::default() }).await;
    let response = get(&member, "/readyz/non_learner").await;
    let expected = "[-]non_learner failed: this member is a learner\n\n";
    assert_eq!(status_and_body(&response), (503, expected));
    assert_eq!(get(&member, "/readyz?exclude=non_learner").await.status, 200);
    assert_eq!(get(&member, "/livez").await.status, 200);
    assert!(get(&member, "/metrics").await.body.contains("\netcd_server_is_learner 1\n"));
}

fn alarm(member: u64, kind: AlarmKind, raised: bool) -> Command {
    Command::Alarm { member: MemberId(member), kind, raised }
}

#[actix::test]
async fn health_checks_report_alarms_unless_excluded() {
    let member = Member::start(Limits::default()).await;
    add_second_member(&member).await;
    member.propose(alarm(0xb, AlarmKind::NoSpace, true)).await;
    let response = get(&member, "/health?serializable=true").await;
    assert_eq!(
        status_and_body(&response),
        (503, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n")
    );
    assert_eq!(get(&member, "/health?exclude=NOSPACE").await.status, 200);
    assert_eq!(get(&member, "/readyz").await.status, 200);
    member.propose(alarm(0xb, AlarmKind::Corrupt, true)).await;
    let response = get(&member, "/health?exclude=NOSPACE").await;
    assert_eq!(
        status_and_body(&response),
        (503, "{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n")
    );
    assert_eq!(get(&member, "/health?exclude=CORRUPT&exclude=NOSPACE").await.status, 200);
    let response = get(&member, "/readyz/data_corruption").await;
    assert_eq!(
        status_and_body(&response),
        (503, "[-]data_corruption failed: alarm activated: CORRUPT\n\n")
    );
    assert_eq!(get(&member, "/readyz?exclude=data_corruption").await.status, 200);
    // The corrupt data is on the other member.
    assert_eq!(get(&member, "/v2/keys").await.status, 200);
}

#[actix::test]
async fn a_corrupt_member_serves_no_keys() {
    let member = Member::start(Limits::default()).await;
    let mut watches = Vec::new();
    for path in ["/v2/keys/a?wait=true", "/v2/keys/a?wait=true&stream=true"] {
        let mut client = Client::connect(member.clients).await;
        client.send_request("GET", path, "").await;
        assert_eq!(client.read_head().await.status, 200);
        watches.push(client);
    }
    member.wait_for_watchers(2).await;
    member.propose(alarm(0xa, AlarmKind::Corrupt, true)).await;
    for client in &mut watches {
        assert!(client.is_closed().await, "the connection of the watch breaks");
    }
    let text = "{\"errorCode\":300,\"message\":\"Raft Internal Error\",\
                \"cause\":\"etcdserver: corrupt cluster\",\"index\":0}\n";
    let mut client = Client::connect(member.clients).await;
    for (method, path, form) in [
        ("GET", "/v2/keys/a", ""),
        ("GET", "/v2/keys/a?quorum=true", ""),
        ("GET", "/v2/keys/a?wait=true", ""),
        ("PUT", "/v2/keys/a", "value=1"),
        ("DELETE", "/v2/keys/a", ""),
    ] {
        let response = client.request(method, path, form).await;
        assert_eq!(status_and_body(&response), (500, text), "{method} {path}");
    }
    assert_eq!(get(&member, "/v2/members").await.status, 200);
    assert_eq!(get(&member, "/livez").await.status, 200);
    member.propose(alarm(0xa, AlarmKind::Corrupt, false)).await;
    assert_eq!(client.request("PUT", "/v2/keys/a", "value=1").await.status, 201);
}

#[actix::test]
async fn peers_appear_in_statistics_and_metrics() {
    let documented = include_str!("../../../../docs/metrics.md");
    let member = Member::start(Limits::default()).await;
    let peer = set_peer_status(&member, 0xb);
    peer.mark_active(wall_clock());
    peer.record_round_trip(Duration::from_millis(2));
    peer.sent_bytes.store(5, Ordering::Relaxed);
    peer.sent_failures.store(3, Ordering::Relaxed);
    let raft = &member.api.published.raft;
    raft.appends_sent.store(7, Ordering::Relaxed);
    let followers = get(&member, "/v2/stats/leader").await.body;
    let expected = concat!(
        r#"{"leader":"a","followers":{"b":{"latency":{"current":2,"average":2,"#,
        r#""standardDeviation":0,"minimum":2,"maximum":2},"counts":{"fail":3,"success":1}}}}"#,
    );
    assert_eq!(followers, expected);
    let stats = get(&member, "/v2/stats/self").await.body;
    assert!(stats.contains(r#""state":"StateLeader""#), "{stats}");
    assert!(stats.ends_with(r#""recvAppendRequestCnt":0,"sendAppendRequestCnt":7}"#), "{stats}");
    let page = get(&member, "/metrics").await.body;
    for line in [
        r#"etcd_network_peer_sent_bytes_total{To="b"} 5"#,
        r#"etcd_network_peer_received_bytes_total{From="b"} 0"#,
        r#"etcd_network_peer_sent_failures_total{To="b"} 3"#,
        r#"etcd_network_peer_received_failures_total{From="b"} 0"#,
        r#"etcd_network_active_peers{Local="a",Remote="b"} 1"#,
        r#"etcd_network_disconnected_peers_total{Local="a",Remote="b"} 0"#,
        r#"etcd_network_peer_round_trip_time_seconds_bucket{To="b",le="0.0016"} 0"#,
        r#"etcd_network_peer_round_trip_time_seconds_bucket{To="b",le="0.0032"} 1"#,
        r#"etcd_network_peer_round_trip_time_seconds_count{To="b"} 1"#,
        "etcd_server_is_learner 0",
    ] {
        assert!(page.lines().any(|found| found == line), "{line} is missing from\n{page}");
    }
    for line in page.lines().filter(|line| line.starts_with("# TYPE")) {
        let name = line.split(' ').nth(2).expect("a name");
        assert!(documented.contains(&format!("`{name}`")), "{name} is not in docs/metrics.md");
    }
    raft.set_leadership(callboard::types::Leadership {
        leader: Some(callboard::types::MemberId(0xb)),
        ..raft.leadership()
    });
    let response = get(&member, "/v2/stats/leader").await;
    assert_eq!(status_and_body(&response), (403, r#"{"message":"not current leader"}"#));
    let stats = get(&member, "/v2/stats/self").await.body;
    assert!(stats.contains(r#""state":"StateFollower""#), "{stats}");
    assert!(stats.contains(r#""leaderInfo":{"leader":"b""#), "{stats}");
}
