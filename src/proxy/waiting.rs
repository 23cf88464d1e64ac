//! Recognizes the requests that a member may hold for any length of time.

use actix_http::{RequestHead, header};

use crate::http::{gateway, rest, routing::strip_scope, services, v2};

/// Whether the request waits for an event, such as a key change, rather than just for its own
/// processing.
pub fn awaits_event(head: &RequestHead) -> bool {
    let accept = head.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    is_watch(head.method.as_str(), head.uri.path(), head.uri.query(), accept)
}

/// Like [`awaits_event`], for the parts of a request.
pub fn is_watch(method: &str, path: &str, query: Option<&str>, accept: Option<&str>) -> bool {
    const RPCS: [&str; 4] = ["/watch", "/lock/lock", "/election/campaign", "/election/observe"];
    if gateway::is_gateway(path.as_bytes()) {
        return RPCS.iter().any(|rpc| path.ends_with(rpc));
    }
    if method != "GET" {
        return false;
    }
    let query = query.unwrap_or("").as_bytes();
    let waits =
        || form_urlencoded::parse(query).any(|(name, value)| name == "wait" && value != "false");
    let streams = || accept.is_some_and(|accept| accept.contains("text/event-stream"));
    let is_long_poll_path = path.starts_with(v2::keys::SCOPE)
        || strip_scope(path.as_bytes(), services::SCOPE).is_some();
    (is_long_poll_path && waits()) || (rest::is_key(path.as_bytes()) && (waits() || streams()))
}
