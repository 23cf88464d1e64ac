//! The `max_stale` parameter of `/kv` and `/services`, and the header with the age of a response.

use std::time::Duration;

use actix_http::{ConnectionType, StatusCode, header::HeaderName};

use super::{
    long_poll::parse_seconds_or_duration,
    response::{self, ApiResponse},
};
use crate::{
    clock::moment,
    service::{ApiContext, load::trace, staleness::MaxStale},
    types::Revision,
};

/// The header with the seconds since the member last knew that its data was current.
const STALE: HeaderName = HeaderName::from_static("callboard-stale");
/// How long a connection to a stale member lasts at least. Without a quorum, all members are stale,
/// and a handshake for each read would overload them.
const CONNECTION_AGE_MIN: Duration = Duration::from_secs(1);

/// The `max_stale` parameter is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("parameter max_stale must be seconds or a duration in s, m or h, such as max_stale=24h")]
pub struct InvalidMaxStale;

/// Parses the percent-decoded value of the `max_stale` parameter.
pub fn parse_max_stale(value: &[u8]) -> Result<Duration, InvalidMaxStale> {
    parse_seconds_or_duration(value).ok_or(InvalidMaxStale)
}

/// Adds the age to a response with stale data. It also releases the connection, so that a client
/// behind a load balancer can reach a member that is current.
pub fn mark(api: &ApiContext, max_stale: Option<&MaxStale>, response: &mut ApiResponse) {
    let Some(age) = max_stale.and_then(MaxStale::served_age) else { return };
    response::set_number(response, &STALE, age);
    if api.published.freshness.state().is_stale() && trace::connection_age() >= CONNECTION_AGE_MIN {
        response.head_mut().set_connection_type(ConnectionType::Close);
    }
}

/// Adds the age to the response to a serializable read, if it says that nothing has changed although
/// this member knows that it is stale.
pub fn mark_not_modified(api: &ApiContext, response: &mut ApiResponse) {
    let freshness = api.published.freshness.get();
    if response.status() == StatusCode::NOT_MODIFIED
        && let Some(confirmation) = freshness.confirmation.filter(|_| freshness.state.is_stale())
    {
        response::set_number(response, &STALE, confirmation.age_seconds(moment()));
    }
}

/// Returns the end of an entity tag that is no revision itself: the revision of the client's copy. It
/// keeps a member that is behind from replacing that copy with an older one.
pub fn tag_suffix(revision: Revision) -> String {
    format!("@{revision}")
}

/// Separates an entity tag from the revision in its [suffix](tag_suffix).
pub fn split_tag(tag: &str) -> (&str, Option<Revision>) {
    tag.split_once('@').map_or((tag, None), |(tag, at)| (tag, at.parse().ok().map(Revision)))
}
