//! Writes that are applied, but whose response is lost between the actors.

use super::{
    member::{Limits, Member},
    members::send_json,
};

/// In v2, status 503 says that the write had no effect. The other APIs say it only in their texts.
#[actix::test]
async fn a_write_that_loses_its_reply_is_not_reported_as_rejected() {
    let member = Member::start(Limits { drops_replies: true, ..Limits::default() }).await;
    let applied_index = || member.api.published.state.load().applied_index;
    let (stopped, internal) = ("etcdserver: server stopped", "Internal Server Error");
    for (method, path, body, status, text) in [
        ("PUT", "/v2/keys/a?value=v", "", 500, stopped),
        ("DELETE", "/v2/keys/a", "", 500, stopped),
        ("PUT", "/v2/auth/roles/r", r#"{"role":"r"}"#, 500, internal),
        ("POST", "/v3/kv/put", r#"{"key":"aw=="}"#, 503, stopped),
        ("PUT", "/kv/b", "v", 503, stopped),
        ("POST", "/v2/members", r#"{"peerURLs":["http://127.0.0.1:3380"]}"#, 500, internal),
    ] {
        let before = applied_index();
        let response = send_json(&member, method, path, body).await;
        assert_eq!(response.status, status, "{method} {path}: {}", response.body);
        assert!(response.body.contains(text), "{method} {path}: {}", response.body);
        assert_eq!(response.header("Retry-After"), None, "{method} {path}");
        member.api.read_index().await.unwrap();
        assert_eq!(applied_index(), before.next(), "{method} {path} is applied once");
    }
}
