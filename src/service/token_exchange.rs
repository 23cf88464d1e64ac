//! Fetches the simple tokens whose logins this member has not applied from its peers.
//!
//! No snapshot has tokens, so a member that loads one misses the logins before it. A member whose Store
//! is behind misses the latest ones. A fetched token is checked against the member's own users like
//! any other, and keeps the time of its login, so it neither outlasts a password nor expires later.
//! The revocations that the member has missed come with the tokens.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use callboard_common::http1::HttpClient;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use http::{Request, StatusCode};
use http_body_util::Full;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{
    ApiContext,
    auth::{Credential, Tokens},
    blocking::run_blocking,
};
use crate::{
    command::TokenHash,
    published::{PublishedState, TokenSession},
    storage::mvcc::Member,
    tls::PeerAddress,
    types::{Index, UnixNanos},
    wire::timeouts::CONNECT_TIMEOUT,
};

/// The route of the peer port that serves a member's tokens.
pub const TOKENS_PATH: &str = "/raft/tokens";
/// How long a request waits for its login to be applied before the peers are queried.
const SLOW_READ: Duration = Duration::from_millis(100);
/// The pause after each query of the peers.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);
/// After this many queries with a leader but without a response, the missed logins are given up.
const FAILED_QUERIES_MAX: usize = 3;

/// A member's tokens, as it sends them.
#[derive(Default, Serialize, Deserialize)]
struct TokenTable {
    /// The table has every login up to this index. 0 while the member has a gap.
    complete_until: u64,
    /// The hash, the user, the auth revision, and the time of the latest login.
    logins: Vec<(TokenHash, String, u64, UnixNanos)>,
    /// The revoked tokens, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<TokenHash>,
}

/// Returns the response to [`TOKENS_PATH`].
pub fn encode_table(published: &PublishedState) -> Vec<u8> {
    let applied = published.state.load().applied_index;
    let complete_until = if published.sessions.gap.borrow().is_some() { 0 } else { applied.0 };
    let logins = published.sessions.list().into_iter();
    let logins =
        logins.map(|(token, it, time)| (token, it.user.to_string(), it.auth_revision, time));
    let revoked = published.sessions.revoked();
    let table = TokenTable { complete_until, logins: logins.collect(), revoked };
    rmp_serde::to_vec(&table).expect("the table is plain data")
}

impl ApiContext {
    /// Waits until this member knows a token, or has every login that could have issued it. After a
    /// failure, the token stays unknown and is rejected.
    pub(crate) async fn wait_for_login(&self, token: &Credential) {
        let (published, sessions) = (&self.published, &self.published.sessions);
        let has_leader = || published.raft.leader().is_some();
        let has_all_logins = async {
            let applied = published.state.load().applied_index;
            if token.simple_token().is_some_and(|(_, issued_at)| *issued_at > applied) {
                _ = self.read_index().await;
            }
            // Without a leader, an operator must learn quickly that it needs a new token.
            if has_leader() && self.authenticator.may_have_missed(published, token) {
                let mut gap = sessions.gap.subscribe();
                _ = timeout(self.settings.request_timeout, gap.wait_for(Option::is_none)).await;
            }
        };
        // A renewal cannot wait for a Store that stays behind for longer than its TTL.
        let is_fetched = async {
            sleep(SLOW_READ).await;
            let mut fetches = sessions.gap.subscribe();
            while self.authenticator.identify(published, token).is_none() {
                if has_leader() {
                    sessions.wanted.notify_one();
                }
                _ = fetches.changed().await;
            }
        };
        tokio::select! {
            biased;
            () = has_all_logins => {}
            () = is_fetched => {}
        }
    }
}

/// Queries the peers after each snapshot that is loaded, and for requests that wait, until the member stops.
pub async fn fetch_missed_logins(api: Arc<ApiContext>) {
    let (published, sessions) = (&api.published, &api.published.sessions);
    if !matches!(api.authenticator.tokens(), Tokens::Simple { .. }) {
        return;
    }
    let (mut gaps, mut failures) = (sessions.gap.subscribe(), 0);
    loop {
        let gap = tokio::select! {
            biased;
            Ok(gap) = gaps.wait_for(Option::is_some) => *gap,
            () = sessions.wanted.notified() => None,
        };
        // The tokens are checked against the snapshot's users.
        let is_published = |_: &_| Some(published.state.load().applied_index) >= gap;
        _ = published.revision.subscribe().wait_for(is_published).await;
        let had_leader = published.raft.leader().is_some();
        let outcome = query_peers(&api, gap).await;
        if had_leader && outcome == Outcome::NoResponse {
            failures += 1;
        }
        // Without a leader, the peers that have the logins may not have started yet.
        let is_closed = outcome == Outcome::Complete
            || (had_leader && (outcome == Outcome::Partial || failures >= FAILED_QUERIES_MAX));
        if is_closed {
            failures = 0;
            sessions.gap.send_modify(|open| _ = open.take_if(|index| Some(*index) == gap));
        }
        if !is_closed || gap.is_none() {
            sleep(QUERY_INTERVAL).await;
        }
    }
}

/// The result of a query of the peers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// No other peer has a login from the gap.
    Complete,
    /// Some peers have responded, but they lack logins too.
    Partial,
    NoResponse,
}

/// Adds the tokens of the voters, until one of them has had all logins up to `gap`.
async fn query_peers(api: &ApiContext, gap: Option<Index>) -> Outcome {
    let published = &api.published;
    let mut peers = published.state.load().members().to_vec();
    peers.retain(|peer| peer.id != published.identity.member_id && !peer.learner);
    let client = HttpClient::new(Arc::clone(&api.peer_dialer), CONNECT_TIMEOUT);
    let limit = api.settings.request_timeout;
    let mut tables: FuturesUnordered<_> =
        peers.iter().map(|peer| timeout(limit, fetch(published, &client, peer))).collect();
    let mut outcome = if peers.is_empty() { Outcome::Complete } else { Outcome::NoResponse };
    while let Some(table) = tables.next().await {
        let Ok(Some(body)) = table else { continue };
        let published = Arc::clone(published);
        let Ok(complete_until) = run_blocking(move || merge(&published, &body)).await else {
            break;
        };
        if gap.is_some_and(|gap| gap <= complete_until) {
            return Outcome::Complete;
        }
        outcome = Outcome::Partial;
    }
    outcome
}

/// Returns a peer's encoded table.
async fn fetch(published: &PublishedState, client: &HttpClient, peer: &Member) -> Option<Bytes> {
    for address in peer.peer_urls.iter().filter_map(|url| PeerAddress::parse(url)) {
        // With the handshake, no member of another cluster or history responds.
        let mut request = Request::get(TOKENS_PATH);
        for (name, value) in published.hello(peer.id).headers() {
            request = request.header(name, value);
        }
        let response = client.send(&address, request.body(Full::default()).ok()?, None).await;
        if let Some(response) = response.ok().filter(|it| it.status() == StatusCode::OK) {
            return Some(response.into_body());
        }
    }
    None
}

/// Adds the valid tokens and the revocations of an encoded table. Returns the index up to which the
/// table is complete.
fn merge(published: &PublishedState, body: &[u8]) -> Index {
    let table: TokenTable = rmp_serde::from_slice(body).unwrap_or_default();
    let state = published.state.load();
    table.revoked.into_iter().for_each(|token| published.sessions.revoke(token));
    for (token, user, auth_revision, time) in table.logins {
        // After a later change, the name may belong to another user than it does here.
        if auth_revision <= state.auth().revision()
            && state.auth().permissions_of(&user, auth_revision).is_some()
        {
            let session = TokenSession { user: user.into(), auth_revision };
            published.sessions.merge(token, session, time);
        }
    }
    published.sessions.gap.send_modify(|_| {});
    Index(table.complete_until)
}
