//! Sends each kind of request in each state of freshness, and changes the state under waiting polls.

use std::{pin::pin, time::Duration};

use callboard::{
    clock::moment,
    command::{AuthChange, Command, PasswordHash, V3Command, V3Op, V3Put},
    freshness::{
        Confirmation, Freshness,
        FreshnessState::{self, Behind, CatchingUp, Current, CutOff, Failover, Starting},
    },
    service::caller::RequestContext,
    types::{Index, Leadership, MemberId, Term},
};
use callboard_common::replica::replica_id;
use futures_util::{FutureExt as _, future::join_all};
use tokio::time::{sleep, timeout};

use super::{
    client::{Client, Response, TIMEOUT},
    member::{Limits, Member},
    overtaken::prepare_revocation,
};

const STATES: [FreshnessState; 6] = [Starting, CatchingUp, Current, Failover, Behind, CutOff];
const KEY: &str = r#"{"key":"L2E="}"#;

/// The table of docs/internals/freshness.md: a request line, a header, a body, and the outcome in each
/// of `STATES`. This member's log always responds, so a request that waits for the leader is `ok`.
#[rustfmt::skip] // a table is read by its rows
const TABLE: [(&str, &str, &str, &str); 22] = [
    ("GET /kv/a?serializable", "", "", "ok ok ok ok ok ok"),
    ("GET /kv/a?serializable", "If-None-Match: *", "", "stale stale ok ok stale stale"),
    ("GET /services?serializable", "If-None-Match: *", "", "stale stale ok ok stale stale"),
    ("GET /v2/keys/a", "", "", "ok ok ok ok ok ok"),
    ("GET /v2/keys/a?wait=true&waitIndex=2", "", "", "ok ok ok ok ok ok"),
    ("POST /v3/watch", "", r#"{"create_request":{"key":"L2E="}}"#, "ok ok ok ok ok ok"),
    ("GET /kv/a", "Accept: text/event-stream", "", "ok ok ok ok ok ok"),
    ("GET /kv/a?max_stale=1h", "", "", "stale stale ok stale stale stale"),
    ("GET /services?max_stale=1h", "", "", "stale stale ok stale stale stale"),
    ("GET /kv/a?wait&timeout=1&max_stale=1h", "", "", "stale stale ok stale stale stale"),
    ("GET /kv/a?max_stale=1s", "", "", "ok fails ok ok ok fails"),
    ("GET /kv/a?wait&timeout=1&max_stale=1s", "", "", "fails fails ok fails fails fails"),
    ("GET /kv/a", "", "", "ok fails ok ok ok fails"),
    ("PUT /kv/b", "", "1", "ok fails ok ok ok fails"),
    ("GET /kv/a?wait&timeout=1", "", "", "fails fails ok fails fails fails"),
    ("GET /kv/a?wait&timeout=1", "If-None-Match: \"2\"", "", "fails fails ok fails fails fails"),
    ("GET /services?wait&timeout=1", "", "", "fails fails ok fails fails fails"),
    ("POST /v3/kv/range", "Grpc-Metadata-hasleader: true", KEY, "ok fails ok ok ok fails"),
    ("POST /v3/kv/range", "", KEY, "ok fails ok ok ok ok"),
    ("POST /v3/kv/put", "", r#"{"key":"L2I="}"#, "ok fails ok ok ok ok"),
    ("GET /v2/keys/a?quorum=true", "", "", "ok fails ok ok ok ok"),
    ("PUT /v2/keys/b?value=1", "", "", "ok fails ok ok ok ok"),
];
/// Whether root's token is replicated, on a voter and on a replica.
const LOGINS: [&str; 2] = ["ok local ok ok ok ok", "local local ok ok local local"];

fn set_state(member: &Member, state: FreshnessState) {
    let initial_age = Duration::from_secs(2);
    let confirmation = Some(Confirmation { index: Index(2), at: moment(), initial_age });
    let freshness = Freshness { state, confirmation, lifetime: Duration::MAX, last_current: None };
    member.api.published.freshness.set(freshness);
}

async fn open(member: &Member, line: &str, header: &str, body: &str) -> Client {
    let header = if header.is_empty() { "Accept: */*" } else { header };
    let text = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\n{header}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut client = Client::connect(member.clients).await;
    client.send_bytes(text.as_bytes()).await;
    client
}

async fn send(member: &Member, line: &str, header: &str, body: &str) -> Response {
    open(member, line, header, body).await.read_head().await
}

/// Commits a write as another member would, whatever this one's state is.
async fn put(member: &Member, key: &'static str) {
    let op = V3Op::Put(V3Put { key: key.into(), value: "10.0.0.1:80".into(), ..<_>::default() });
    member.propose(Command::V3(V3Command { caller: None, op })).await;
}

async fn check_column(column: usize, is_replica: bool) {
    let id = MemberId(if is_replica { replica_id(1 << 32) } else { 0xa });
    let member = &Member::start(Limits { id, learner: is_replica, ..Limits::default() }).await;
    let (enable_auth, state) = (prepare_revocation(member).await, STATES[column]);
    put(member, "/a").await;
    set_state(member, state);
    let rows = TABLE.map(async |(line, header, body, expected)| {
        let response = send(member, line, header, body).await;
        let outcome = match (response.status, response.header("callboard-stale")) {
            (200..400, None) => "ok",
            (200..400, Some(_)) => "stale",
            (500.., _) => "fails",
            (status, _) => panic!("{line}: {status}"),
        };
        assert_eq!(Some(outcome), expected.split(' ').nth(column), "{line} {header} in {state:?}");
    });
    join_all(rows).await;
    member.propose(enable_auth).await;
    let root = r#"{"name":"root","password":"pw-root"}"#;
    let login =
        open(member, "POST /v3/auth/authenticate", "", root).await.read_response("POST").await;
    assert_eq!(login.status, 200, "{}", login.body);
    let outcome = if login.body.contains(".0\"") { "local" } else { "ok" };
    assert_eq!(Some(outcome), LOGINS[usize::from(is_replica)].split(' ').nth(column), "{state:?}");
    member.shut_down().await;
}

#[actix::test]
async fn every_request_follows_the_table_in_every_state() {
    for column in 0..STATES.len() {
        tokio::join!(check_column(column, false), check_column(column, true));
    }
}

/// Publishes a change of the leader, before which the member was current.
fn set_leader(member: &Member, leader: Option<MemberId>) {
    let published = &member.api.published;
    let state = if leader.is_some() { Current } else { Failover };
    published.raft.set_leadership(Leadership { leader, term: Term(2) });
    published.freshness.set(Freshness { state, last_current: Some(moment()), ..<_>::default() });
}

#[actix::test]
async fn a_call_that_requires_a_leader_continues_after_the_election() {
    let election_timeout = Duration::from_hours(1);
    let member = Member::start(Limits { election_timeout, ..Limits::default() }).await;
    let caller = RequestContext { requires_leader: true, ..<_>::default() };
    set_leader(&member, None);
    let mut call = pin!(member.api.require_leader(&caller));
    assert_eq!(call.as_mut().now_or_never(), None);
    set_leader(&member, Some(MemberId(0xa)));
    assert_eq!(timeout(TIMEOUT, call).await, Ok(Ok(())));
    member.shut_down().await;
}

#[actix::test]
async fn a_call_that_requires_a_leader_fails_after_one_election_timeout() {
    let election_timeout = Duration::from_millis(300);
    let member = Member::start(Limits { election_timeout, ..Limits::default() }).await;
    for (line, body) in
        [("POST /v3/kv/range", KEY), ("POST /v3/watch", r#"{"create_request":{"key":"L2E="}}"#)]
    {
        let lost_at = moment();
        set_leader(&member, None);
        let response = send(&member, line, "Grpc-Metadata-hasleader: true", body).await;
        assert_eq!(response.status, 503, "{line}");
        assert!(moment().since(lost_at) >= election_timeout, "{line} did not wait");
    }
    // Later calls in the same outage do not wait.
    let caller = RequestContext { requires_leader: true, ..<_>::default() };
    assert!(matches!(member.api.require_leader(&caller).now_or_never(), Some(Err(_))));
    member.shut_down().await;
}

#[actix::test]
async fn a_poll_does_not_go_backward_while_its_member_catches_up() {
    for state in [Starting, CatchingUp, Failover, Behind, CutOff] {
        let member = Member::start(Limits::default()).await;
        put(&member, "/services/db/1").await;
        set_state(&member, state);
        let mut polls = Vec::new();
        for (target, header) in [
            ("/kv/services/db/1?", "If-None-Match: \"42\""),
            ("/kv/services/?prefix", "If-None-Match: W/\"2-9-00000000@42\""),
            ("/kv/services/db/1?tag=0@42", ""),
            ("/kv/services/db/1?", "If-None-Match: \"0@42\""),
            ("/kv/services/?prefix&since=42", ""),
            ("/services/db?", "If-None-Match: W/\"0@42\""),
            ("/services/db?since=42", ""),
            ("/services/db?since=42&serializable", ""),
        ] {
            let line = format!("GET {target}&wait&timeout=60&max_stale=1h");
            polls.push((target, open(&member, &line, header, "").await));
        }
        let waiting = async {
            while member.api.monitoring.metrics.watchers.get() < polls.len() as i64 {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, waiting).await.expect("all polls wait");
        put(&member, "/services/db/2").await;
        set_state(&member, Current);
        for (target, mut poll) in polls {
            let status = poll.read_head().await.status;
            assert!(matches!(status, 204 | 304), "{target} in {state:?}: {status}");
        }
        let deleted = send(&member, "GET /kv/gone?wait&tag=2&max_stale=1h", "", "").await;
        assert_eq!((deleted.status, deleted.header("etag")), (404, Some("\"0@3\"")));
        // A linearizable read shows that the store was restored.
        let line = "GET /kv/services/db/1?wait&max_stale=1h";
        assert_eq!(send(&member, line, "If-None-Match: \"42\"", "").await.status, 200);
        member.shut_down().await;
    }
}

#[actix::test]
async fn no_tag_lets_a_member_that_is_behind_bring_back_a_deleted_key() {
    let [current, behind] = [(); 2].map(|()| Member::start(Limits::default()));
    let (current, behind) = tokio::join!(current, behind);
    for member in [&current, &behind] {
        put(member, "/services/db/1").await;
    }
    assert_eq!(send(&current, "DELETE /kv/services/db/1", "", "").await.status, 204);
    set_state(&behind, CutOff);
    let (key, folder) = ("/kv/services/db/1?wait", "/kv/services/?prefix&wait");
    let polls = [
        (key, "/kv/services/db/1?wait&max_stale=1h"),
        ("/kv/services/db/1?wait&max_stale=1h", "/kv/services/db/1?wait&max_stale=1h"),
        (folder, "/kv/services/?prefix&wait&max_stale=1h"),
        ("/services/db", "/services/db?wait&max_stale=1h"),
    ];
    let polls = polls.map(async |(first, second)| {
        let seen = send(&current, &format!("GET {first}"), "If-None-Match: \"2\"", "").await;
        let tag = format!("If-None-Match: {}", seen.header("etag").expect(first));
        let response = send(&behind, &format!("GET {second}&timeout=1"), &tag, "").await;
        assert_eq!(response.status, 304, "{first}, and then {second} with {tag}");
    });
    join_all(polls).await;
}

#[actix::test]
async fn needless_credentials_make_no_request_wait_for_the_leader() {
    let member = Member::start(Limits::default()).await;
    _ = prepare_revocation(&member).await;
    put(&member, "/a").await;
    // Only a read index would commit this write.
    let op = V3Op::Put(V3Put { key: "/b".into(), ..<_>::default() });
    member.overtake([Command::V3(V3Command { caller: None, op })]);
    let revision = || member.api.published.state.load().revision;
    let before = revision();
    for credentials in [
        "Basic YW5uOnB3",                         // an unknown user
        "Basic cm9vdDp3cm9uZw==",                 // a wrong password
        "abcdefghijklmnopabcdefghijklmnop.99999", // a token from another cluster
    ] {
        for (state, line, body) in [
            (Current, "GET /kv/a?serializable", ""),
            (Current, "GET /services?serializable", ""),
            (Current, "GET /kv/a?wait&since=1", ""),
            (Current, "GET /v2/keys/a", ""),
            (Current, "POST /v3/kv/range", r#"{"key":"L2E=","serializable":true}"#),
            (Failover, "GET /kv/a?max_stale=1h", ""),
            (Behind, "GET /services?max_stale=1h", ""),
        ] {
            set_state(&member, state);
            let response =
                send(&member, line, &format!("Authorization: {credentials}"), body).await;
            assert_eq!((response.status, revision()), (200, before), "{line} with {credentials}");
        }
    }
}

#[actix::test]
async fn a_write_waits_for_a_password_that_it_is_about_to_need() {
    let member = Member::start(Limits::default()).await;
    let enable = prepare_revocation(&member).await;
    let password_hash = PasswordHash(bcrypt::hash("wrong", 4).unwrap());
    let op = V3Op::Auth(AuthChange::UserChangePassword { name: "root".into(), password_hash });
    member.overtake([Command::V3(V3Command { caller: None, op }), enable]);
    let response = send(&member, "PUT /kv/a", "Authorization: Basic cm9vdDp3cm9uZw==", "1").await;
    assert_eq!(response.status, 201);
}

#[actix::test]
async fn a_stream_from_before_a_restore_ends_when_its_member_is_current() {
    let member = Member::start(Limits::default()).await;
    set_state(&member, CutOff);
    let mut streams = Vec::new();
    for (line, header) in [
        ("GET /kv/a", "Accept: text/event-stream\r\nLast-Event-ID: 42"),
        ("GET /kv/a?since=42", "Accept: text/event-stream"),
    ] {
        let mut stream = open(&member, line, header, "").await;
        stream.read_head().await;
        assert!(stream.read_chunk().await.unwrap().contains("event: stale"));
        streams.push(stream);
    }
    set_state(&member, Current);
    for mut stream in streams {
        while let Some(chunk) = stream.read_chunk().await {
            assert!(!chunk.contains("event: current"));
        }
    }
}
