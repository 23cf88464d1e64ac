//! Requests that are overtaken by a change to keys or permissions while they are in progress.

use callboard::{
    command::{AuthChange, AuthInfo, Command, PasswordHash, V3Command, V3Op, V3Put},
    http::v3::pb::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest},
    service::caller::RequestContext,
};

use super::{
    client::Client,
    member::{Limits, Member},
    watch_v3::{self, watch_range},
};

fn command(op: V3Op) -> Command {
    Command::V3(V3Command { caller: None, op })
}

/// Adds the user `root`. Returns the command that enables authentication, which revokes all
/// permissions of clients without credentials.
pub async fn prepare_revocation(member: &Member) -> Command {
    let (rpcs, caller) = (member.rpcs(), RequestContext::default());
    let (name, password) = ("root".to_owned(), "pw-root".to_owned());
    let user = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
    rpcs.user_add(&caller, user).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    rpcs.user_grant_role(&caller, grant).await.unwrap();
    command(V3Op::Auth(AuthChange::Enable))
}

#[actix::test]
async fn a_v2_write_fails_if_a_revocation_is_committed_before_it() {
    let member = Member::start(Limits::default()).await;
    let revocation = prepare_revocation(&member).await;
    member.overtake([revocation]);
    let mut client = Client::connect(member.clients).await;
    let response = client.request("PUT", "/v2/keys/k", "value=v").await;
    assert_eq!(response.status, 401, "{}", response.body);
}

#[actix::test]
async fn a_member_catches_up_before_it_denies_a_request() {
    let member = Member::start(Limits::default()).await;
    let enable = prepare_revocation(&member).await;
    let as_root = |change| {
        let caller = Some(AuthInfo { user: "root".into(), auth_revision: u64::MAX });
        Command::V3(V3Command { caller, op: V3Op::Auth(change) })
    };
    let assert_served = async |missed: Command, method: &str, path: &str, body: &str| {
        member.overtake([missed]);
        let mut client = Client::connect(member.clients).await;
        client.send_request(method, path, body).await;
        let status = client.read_head().await.status;
        assert!(matches!(status, 200 | 201), "{method} {path} {body}: {status}");
    };
    let password_hash = Some(PasswordHash(bcrypt::hash("pw", 4).unwrap()));
    for (missed, login) in [
        (enable.clone(), r#"{"name":"root","password":"pw-root"}"#),
        (
            as_root(AuthChange::UserAdd { name: "ann".into(), password_hash }),
            r#"{"name":"ann","password":"pw"}"#,
        ),
    ] {
        assert_served(missed, "POST", "/v3/auth/authenticate", login).await;
    }
    for (method, path, body) in [
        ("PUT", "/v2/keys/k", "value=v"),
        ("GET", "/v2/keys/k", ""),
        ("GET", "/v2/keys/k?quorum=true", ""),
        ("GET", "/v2/keys/k?wait=true", ""),
        ("GET", "/v2/auth/users", ""),
        ("GET", "/kv/k?wait&since=1", ""),
        ("PUT", "/kv/new?ttl=60", "v"),
        ("GET", "/services", ""),
        ("POST", "/v3/kv/put", r#"{"key":"aw=="}"#),
        ("POST", "/v3/kv/range", r#"{"key":"aw=="}"#),
        ("POST", "/v3/kv/range", r#"{"key":"aw==","serializable":true}"#),
        ("POST", "/v3/lock/lock", r#"{"name":"aw=="}"#),
    ] {
        assert_served(as_root(AuthChange::Disable), method, path, body).await;
        member.propose(enable.clone()).await;
    }
    member.overtake([as_root(AuthChange::Disable)]);
    let mut client = watch_v3::Client::new(&member);
    client.watch(watch_range("k", ""));
    assert!(!client.next_response().await.canceled);
}

/// The stream waits for its client between the watches that share an event.
#[actix::test]
async fn a_revocation_stops_an_event_that_only_some_watches_have_received() {
    const WATCHES: usize = 40;
    let member = Member::start(Limits::default()).await;
    let revocation = prepare_revocation(&member).await;
    let mut client = watch_v3::Client::new(&member);
    for _ in 0..WATCHES {
        client.watch(watch_range("k", ""));
        assert!(client.next_response().await.created);
    }
    client.request_progress();
    client.next_response().await; // all watches are live
    // The watches form a group at the first event. The client reads one response with the second.
    for responses in [WATCHES, 1] {
        client.put("k", "v").await;
        for _ in 0..responses {
            assert_eq!(client.next_response().await.events.len(), 1);
        }
    }
    member.propose(revocation).await;
    let (mut canceled, mut events) = (0, 0);
    while canceled < WATCHES {
        let response = client.next_response().await;
        canceled += usize::from(response.canceled);
        events += response.events.len();
    }
    assert!(events < WATCHES / 2, "{events} events are more than can have been buffered");
}

#[actix::test]
async fn a_poll_that_times_out_as_its_key_changes_does_not_skip_the_change() {
    let member = Member::start(Limits { overtakes_watches: true, ..Limits::default() }).await;
    let put = |key: &'static str| command(V3Op::Put(V3Put { key: key.into(), ..V3Put::default() }));
    // Revision 2 is committed as the poll subscribes. At its timeout the poll is therefore behind
    // and requests progress, which revision 3 overtakes.
    member.overtake([put("/other"), put("/k")]);
    let mut client = Client::connect(member.clients).await;
    let timed_out = client.request("GET", "/kv/k?wait&since=1&timeout=1", "").await;
    assert_eq!(timed_out.status, 204, "{}", timed_out.body);
    let since = timed_out.header("Callboard-Revision").unwrap();
    let next = client.request("GET", &format!("/kv/k?wait&since={since}&timeout=5"), "").await;
    assert_eq!((next.status, next.header("Callboard-Revision")), (200, Some("3")), "since {since}");
}

#[actix::test]
async fn a_member_catches_up_before_it_rejects_a_write_for_lack_of_space() {
    let member = Member::start(Limits::default()).await;
    let put = |len: usize| {
        let (key, value) = ("/large".into(), vec![0_u8; len].into());
        command(V3Op::Put(V3Put { key, value, ..V3Put::default() }))
    };
    for len in [1 << 20, 0, 0] {
        member.propose(put(len)).await;
    }
    let published = &member.api.published;
    published.memory.set_limit(published.identity.member_id, Some(1 << 20));
    let state = published.state.load_full();
    assert!(published.memory.size_at_capacity(&state, 0).unwrap() < state.size_bytes());

    member.overtake([Command::Compact { revision: state.revision }]);
    let mut client = Client::connect(member.clients).await;
    client.send_request("PUT", "/kv/small", "v").await;
    assert_eq!(client.read_head().await.status, 201);
}
