//! The endpoints that etcd serves on its peer port. Joining members and clients that use DNS
//! discovery read `/members`, which encodes IDs as numbers. `/metrics` and `/activity` are specific
//! to Callboard.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Response, StatusCode, header::HeaderValue};

use super::{MetricsPage, PeerApiContext, PeerResponse, text, whole};
use crate::{
    clock::wall_clock,
    http::{activity::members, json, probes::version_json, scrape},
    service::{jobs::JOBS, token_exchange},
    storage::mvcc::Member,
    types::ConnectionId,
};

/// Handles all requests other than streams and snapshots.
pub async fn handle(api: &PeerApiContext, head: &http::request::Parts) -> PeerResponse {
    let response = match (head.uri.path(), api.metrics_page.get()) {
        ("/version", _) => whole(StatusCode::OK, "application/json", version_json()),
        ("/members", _) => members(api),
        ("/raft/probing", _) => probing(),
        ("/metrics", Some(page)) => metrics(MetricsPage::clone(page)).await,
        _ => return text(StatusCode::NOT_FOUND, "404 page not found\n"),
    };
    if head.method != Method::GET && head.method != Method::HEAD {
        return method_not_allowed("GET,HEAD");
    }
    response
}

/// Serves this member's part of `/clients` or `/watchers`, or its named watchers, to another member.
pub async fn activity(api: &PeerApiContext, head: &http::request::Parts) -> PeerResponse {
    let Some(api) = api.client_api.get() else {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
    };
    if head.method != Method::GET {
        return method_not_allowed("GET");
    }
    let query = head.uri.query().unwrap_or("");
    match members::serve(api, head.uri.path(), query, &head.headers).await {
        (StatusCode::OK, body) => whole(StatusCode::OK, "application/json", body),
        (status, reason) => text(status, reason),
    }
}

/// Serves this member's simple tokens to a member that has missed their logins.
pub async fn tokens(api: &PeerApiContext) -> PeerResponse {
    let published = Arc::clone(&api.published);
    let encode = move || token_exchange::encode_table(&published);
    match JOBS.encodings.run(ConnectionId::MEMBER, encode).await {
        Ok(table) => whole(StatusCode::OK, "application/msgpack", table),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

pub fn method_not_allowed(allow: &'static str) -> Response<Full<Bytes>> {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(hyper::header::ALLOW, HeaderValue::from_static(allow));
    response
}

fn members(api: &PeerApiContext) -> PeerResponse {
    let state = api.published.state.load();
    let mut body = b"[".to_vec();
    for (at, member) in state.members().iter().enumerate() {
        if at > 0 {
            body.push(b',');
        }
        let client_urls = member.discoverable_urls(api.published.identity.member_id).to_vec();
        push_member(&mut body, &Member { client_urls, ..member.clone() });
    }
    body.extend_from_slice(b"]\n");
    let mut response = whole(StatusCode::OK, "application/json", body);
    let cluster = format!("{:x}", api.published.identity.cluster_id);
    if let Ok(cluster) = HeaderValue::from_str(&cluster) {
        response.headers_mut().insert("x-etcd-cluster-id", cluster);
    }
    response
}

/// Writes a member as etcd does: empty fields are omitted.
fn push_member(out: &mut Vec<u8>, member: &Member) {
    out.extend_from_slice(br#"{"id":"#);
    json::push_u64(out, member.id.0);
    out.extend_from_slice(br#","peerURLs":"#);
    push_strings(out, &member.peer_urls);
    if member.learner {
        out.extend_from_slice(br#","isLearner":true"#);
    }
    if !member.name.is_empty() {
        out.extend_from_slice(br#","name":"#);
        json::push_string(out, member.name.as_bytes());
    }
    if !member.client_urls.is_empty() {
        out.extend_from_slice(br#","clientURLs":"#);
        push_strings(out, &member.client_urls);
    }
    out.push(b'}');
}

fn push_strings(out: &mut Vec<u8>, strings: &[String]) {
    out.push(b'[');
    for (at, string) in strings.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        json::push_string(out, string.as_bytes());
    }
    out.push(b']');
}

/// Serves the same metrics as the client port. Other members fetch them for `/cluster`.
async fn metrics(page: MetricsPage) -> PeerResponse {
    // This thread carries Raft's messages, and must not wait for the locks of the HTTP workers.
    match JOBS.encodings.run(ConnectionId::MEMBER, move || page()).await {
        Ok(page) => whole(StatusCode::OK, scrape::CONTENT_TYPE, page),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

fn probing() -> PeerResponse {
    let now = i64::try_from(wall_clock().0).unwrap_or(i64::MAX);
    let now = jiff::Timestamp::from_nanosecond(now.into()).unwrap_or_default();
    whole(StatusCode::OK, "application/json", format!("{{\"Health\":true,\"Now\":\"{now}\"}}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::MemberId;

    #[test]
    fn member_ids_are_numbers() {
        let mut member = Member {
            id: MemberId(10_276_657_743_932_975_437),
            name: "n1".to_owned(),
            peer_urls: vec!["http://a:2380".to_owned()],
            client_urls: vec!["http://a:2379".to_owned(), "http://b:2379".to_owned()],
            learner: false,
        };
        let encoded = |member: &Member| {
            let mut out = Vec::new();
            push_member(&mut out, member);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            encoded(&member),
            concat!(
                r#"{"id":10276657743932975437,"peerURLs":["http://a:2380"],"name":"n1","#,
                r#""clientURLs":["http://a:2379","http://b:2379"]}"#
            )
        );
        (member.name, member.client_urls, member.learner) = (String::new(), vec![], true);
        assert_eq!(
            encoded(&member),
            r#"{"id":10276657743932975437,"peerURLs":["http://a:2380"],"isLearner":true}"#
        );
    }
}
