//! Recognizes the requests that a member may hold for any length of time.
//!
//! It uses the members' own parsers. A request that those reject gets its error immediately.

use std::time::Duration;

use actix_http::{Method, RequestHead, header};
use tokio::time::Instant;

use crate::http::{
    gateway, rest,
    routing::strip_scope,
    services::{self, query::ServicesQuery},
    v2,
};

/// What a request waits for, besides its own processing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    No,
    /// A stream of events, a lock or an election.
    Stream,
    /// A poll on `/kv` or `/services` for the first change after its arrival. It would miss changes if
    /// it were delayed or repeated.
    NextChange,
    /// A poll on `/kv` or `/services` that names its position with `since` or a tag.
    Positioned {
        /// When its `timeout` ends.
        deadline: Option<Instant>,
        /// Whether it confirms changes under a name.
        is_named: bool,
    },
    /// A v2 poll, whose response begins immediately.
    V2 {
        /// Zero if the poll begins at the index in the head of the response.
        wait_index: u64,
        has_next_event: bool,
    },
}

impl Waiting {
    pub fn of(head: &RequestHead) -> Waiting {
        const RPCS: [&str; 4] = ["/watch", "/lock/lock", "/election/campaign", "/election/observe"];
        let (path, query) = (head.uri.path(), head.uri.query().unwrap_or(""));
        if gateway::is_gateway(path.as_bytes()) {
            let waits = RPCS.iter().any(|rpc| path.ends_with(rpc));
            return if waits { Waiting::Stream } else { Waiting::No };
        }
        if head.method != Method::GET {
            return Waiting::No;
        }
        let is_key = rest::is_key(path.as_bytes());
        let poll = if !query.contains("wait") && !query.contains('%') {
            None
        } else if is_key {
            Waiting::of_key(head, query)
        } else if let Some(name) = strip_scope(path.as_bytes(), services::SCOPE) {
            Waiting::of_services(head, name, query)
        } else {
            strip_scope(path.as_bytes(), v2::keys::SCOPE).and_then(|_| Waiting::of_v2(query))
        };
        let accept = || head.headers.get(header::ACCEPT)?.to_str().ok();
        let is_stream = is_key && accept().is_some_and(|it| it.contains("text/event-stream"));
        poll.unwrap_or(if is_stream { Waiting::Stream } else { Waiting::No })
    }

    fn of_key(head: &RequestHead, query: &str) -> Option<Waiting> {
        let params = rest::params::Params::parse(query).ok().filter(|params| params.wait)?;
        let has_tag = params.tag.is_some() || head.headers.contains_key(header::IF_NONE_MATCH);
        Some(Waiting::poll(
            params.since.is_some() || has_tag,
            params.timeout,
            params.watcher.is_some(),
        ))
    }

    fn of_services(head: &RequestHead, name: &[u8], query: &str) -> Option<Waiting> {
        let query = ServicesQuery::parse(name, query, &head.headers).ok().filter(|it| it.waits)?;
        let has_position = query.since.is_some() || query.known_etags.iter().any(|tag| tag != "*");
        Some(Waiting::poll(has_position, query.timeout, query.confirmation.is_some()))
    }

    fn poll(has_position: bool, timeout: Option<Duration>, is_named: bool) -> Waiting {
        if !has_position {
            return Waiting::NextChange;
        }
        Waiting::Positioned { deadline: timeout.map(|timeout| Instant::now() + timeout), is_named }
    }

    fn of_v2(query: &str) -> Option<Waiting> {
        let params = v2::params::Params::parse(query, b"", true).ok().filter(|it| it.wait)?;
        let (wait_index, has_next_event) = (params.wait_index, params.next_event.is_some());
        Some(if params.stream {
            Waiting::Stream
        } else {
            Waiting::V2 { wait_index, has_next_event }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Waiting::*, *};

    #[test]
    fn requests_are_classified_as_a_member_reads_them() {
        let positioned = |is_named| Positioned { deadline: None, is_named };
        let v2 = |wait_index| V2 { wait_index, has_next_event: false };
        for (target, (name, value), expected) in [
            ("/kv/a", ("accept", "*/*"), No),
            ("/kv/a", ("accept", "text/event-stream"), Stream),
            ("/kv/a?wait=0&since=1", ("accept", "*/*"), No),
            ("/kv/a?wait&since=x", ("accept", "*/*"), No),
            ("/kv/a?wait", ("accept", "*/*"), NextChange),
            ("/kv/a?wait&watcher=w", ("accept", "*/*"), NextChange),
            ("/kv/a?wait&since=0", ("accept", "*/*"), positioned(false)),
            ("/kv/a?w%61it&etag=3", ("accept", "*/*"), positioned(false)),
            ("/kv/a?wait", ("if-none-match", "\"3\""), positioned(false)),
            ("/kv/a?wait&tag=3&w%61tcher=w", ("accept", "*/*"), positioned(true)),
            ("/services/a?wait&tag=blue", ("accept", "*/*"), NextChange),
            ("/services/a?wait", ("if-none-match", "*"), NextChange),
            ("/services?wait=TRUE&since=2", ("accept", "*/*"), positioned(false)),
            ("/services/a?wait&etag=x&watcher=w", ("accept", "*/*"), positioned(true)),
            ("/v2/keys/a?wait=false", ("accept", "*/*"), No),
            ("/v2/keys/a?wait=tr%75e&waitIndex=0", ("accept", "*/*"), v2(0)),
            ("/v2/keys/a?waitIndex=7&wait=1&waitIndex=9", ("accept", "*/*"), v2(7)),
            ("/v2/keys/a?wait=true&stream=true", ("accept", "*/*"), Stream),
            ("/v2/stats/self?wait=true", ("accept", "*/*"), No),
            ("/v3/watch", ("accept", "*/*"), Stream),
        ] {
            let mut head = RequestHead::default();
            head.uri = target.parse().unwrap();
            head.headers.insert(name.parse().unwrap(), value.parse().unwrap());
            assert_eq!(Waiting::of(&head), expected, "{target}");
        }
    }
}
