//! `/v2/members` and `/v2/machines`: listing and changing cluster membership.
//!
//! As in etcd, listings reflect this member's applied state. etcd's v2 API has no learners; here,
//! `isLearner` adds a learner and identifies one in listings.

use actix_web::{
    Error, HttpRequest,
    body::BoxBody,
    dev::{ServiceRequest, ServiceResponse},
    http::{
        StatusCode,
        header::{self, HeaderValue},
    },
    middleware::{Next, from_fn},
    web::{self, ServiceConfig},
};
use serde::Deserialize;

use super::{error::V2Error, headers::set_cluster_id};
use crate::{
    command::MemberChange,
    http::{
        body::RequestBody,
        json,
        response::{self, ApiResponse},
        routing::{Api, api_of, only},
    },
    service::{
        ApiContext,
        error::RequestError,
        membership::{self, MemberChangeError, NewRole},
        v2_access::{Credentials, V2AccessError},
    },
    storage::mvcc::{Member, MemberError, State},
    types::MemberId,
};

/// The path prefix of this API.
pub const SCOPE: &str = "/v2/members";

pub fn routes(config: &mut ServiceConfig) {
    let members = web::resource(["", "/{id:.*}"]).get(get).post(add).put(update).delete(remove);
    let members = members.default_service(only("GET,POST,DELETE,PUT"));
    let urls = web::resource("/v2/machines").get(machines).head(machines);
    config
        .service(web::scope(SCOPE).service(members).wrap(from_fn(require_members)))
        .service(urls.default_service(only("GET,HEAD")).wrap(from_fn(require_members)));
}

async fn require_members(
    request: ServiceRequest,
    next: Next<BoxBody>,
) -> Result<ServiceResponse, Error> {
    match api_of(request.request()).require_members() {
        Ok(()) => next.call(request).await,
        Err(error) => Ok(request.into_response(unavailable(error).map_into_boxed_body())),
    }
}

/// Returns the response of a member without data, for all v2 routes except `/v2/keys`.
pub(super) fn unavailable(error: RequestError) -> ApiResponse {
    response::message(StatusCode::SERVICE_UNAVAILABLE, error.to_string().as_bytes())
}

async fn get(api: Api, request: HttpRequest) -> ApiResponse {
    with_cluster_id(&api, list(&api, request.match_info().query("id").as_bytes()))
}

async fn add(
    api: Api,
    request: HttpRequest,
    credentials: Credentials,
    body: RequestBody,
) -> ApiResponse {
    let addition = |new: MemberChangeRequest| {
        membership::addition(&api, new.peer_urls, NewRole::of_etcd(new.learner))
    };
    change_with_body(&api, &request, &credentials, body, addition).await
}

async fn update(
    api: Api,
    request: HttpRequest,
    credentials: Credentials,
    body: RequestBody,
) -> ApiResponse {
    let id = request.match_info().query("id").as_bytes();
    let Some(id) = parse_id(id) else { return with_cluster_id(&api, invalid_id(id)) };
    let update = |new: MemberChangeRequest| MemberChange::Update { id, peer_urls: new.peer_urls };
    change_with_body(&api, &request, &credentials, body, update).await
}

async fn remove(api: Api, request: HttpRequest, credentials: Credentials) -> ApiResponse {
    let id = request.match_info().query("id").as_bytes();
    let Some(id) = parse_id(id) else { return with_cluster_id(&api, invalid_id(id)) };
    if let Err(error) = credentials.authorize_root(&api).await {
        return unauthorized(error);
    }
    with_cluster_id(&api, change(&api, &credentials, MemberChange::Remove { id }).await)
}

fn invalid_id(id: &[u8]) -> ApiResponse {
    if id.is_empty() { response::method_not_allowed(None) } else { no_such_member(id) }
}

async fn change_with_body(
    api: &ApiContext,
    request: &HttpRequest,
    credentials: &Credentials,
    body: RequestBody,
    to_change: impl FnOnce(MemberChangeRequest) -> MemberChange,
) -> ApiResponse {
    // The body may be slow to arrive, so authorize the client only after reading it.
    let body = body.read(api.settings.max_request_bytes, None).await;
    if let Err(error) = credentials.authorize_root(api).await {
        return unauthorized(error);
    }
    let parsed = body.map_err(|error| error.to_string()).and_then(|body| parse(&body));
    let response = match (content_type_error(request.headers().get(header::CONTENT_TYPE)), parsed) {
        (Some(response), _) => response,
        (_, Err(error)) => response::message(StatusCode::BAD_REQUEST, error.as_bytes()),
        (_, Ok(parsed)) => change(api, credentials, to_change(parsed)).await,
    };
    with_cluster_id(api, response)
}

/// Lists the client URLs of all members.
async fn machines(api: Api) -> ApiResponse {
    let state = api.published.state.load();
    let own = api.published.identity.member_id;
    let urls = state.members().iter().flat_map(|member| member.discoverable_urls(own));
    let mut urls: Vec<&str> = urls.map(String::as_str).collect();
    urls.sort_unstable();
    response::text(StatusCode::OK, urls.join(", "))
}

/// Returns the response for missing or insufficient credentials, in the format used by all v2
/// routes except `/v2/keys`.
pub(in crate::http) fn unauthorized(error: V2AccessError) -> ApiResponse {
    let error = V2Error::from(error);
    response::message(error.row().2, error.to_string().as_bytes())
}

fn with_cluster_id(api: &ApiContext, mut response: ApiResponse) -> ApiResponse {
    set_cluster_id(&mut response, api);
    response
}

fn list(api: &ApiContext, which: &[u8]) -> ApiResponse {
    let state = api.published.state.load();
    match which {
        b"" => {
            let mut body = br#"{"members":["#.to_vec();
            for (at, member) in state.members().iter().enumerate() {
                if at > 0 {
                    body.push(b',');
                }
                push_member(&mut body, api, member);
            }
            body.extend_from_slice(b"]}\n");
            response::json(StatusCode::OK, body)
        }
        b"leader" => {
            let leader = api.published.raft.leader();
            let Some(member) = leader.and_then(|id| find(&state, id)) else {
                return response::message(StatusCode::SERVICE_UNAVAILABLE, b"During election");
            };
            let mut body = Vec::new();
            push_member(&mut body, api, member);
            body.push(b'\n');
            response::json(StatusCode::OK, body)
        }
        _ => response::message(StatusCode::NOT_FOUND, b"Not found"),
    }
}

fn find(state: &State, id: MemberId) -> Option<&Member> {
    state.members().iter().find(|member| member.id == id)
}

fn push_member(out: &mut Vec<u8>, api: &ApiContext, member: &Member) {
    let client_urls = member.discoverable_urls(api.published.identity.member_id);
    out.extend_from_slice(format!(r#"{{"id":"{:x}","name":"#, member.id).as_bytes());
    json::push_string(out, member.name.as_bytes());
    for (name, urls) in
        [(r#","peerURLs":["#, &member.peer_urls[..]), (r#","clientURLs":["#, client_urls)]
    {
        out.extend_from_slice(name.as_bytes());
        for (at, url) in urls.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            json::push_string(out, url.as_bytes());
        }
        out.push(b']');
    }
    if member.learner {
        out.extend_from_slice(br#","isLearner":true"#);
    }
    out.push(b'}');
}

fn parse_id(text: &[u8]) -> Option<MemberId> {
    if !text.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok().map(MemberId)
}

fn no_such_member(id: &[u8]) -> ApiResponse {
    response::message(StatusCode::NOT_FOUND, &[b"No such member: ", id].concat())
}

/// Performs a membership change and builds the response.
async fn change(api: &ApiContext, credentials: &Credentials, change: MemberChange) -> ApiResponse {
    let authorize = async || credentials.authorize_root(api).await.map(drop);
    match membership::change(api, change.clone(), authorize).await {
        Ok(()) => match change {
            MemberChange::Add { id, peer_urls, learner, .. } => {
                let (name, client_urls) = (String::new(), Vec::new());
                let added = Member { id, name, peer_urls, client_urls, learner };
                let mut body = Vec::new();
                push_member(&mut body, api, &added);
                body.push(b'\n');
                response::json(StatusCode::CREATED, body)
            }
            _ => response::empty(StatusCode::NO_CONTENT),
        },
        Err(error) => error_response(&change, error),
    }
}

/// Returns the response for a failed change. The messages match etcd, which reports only "Internal
/// Server Error" for most errors; the cause is logged.
fn error_response(change: &MemberChange, error: MemberChangeError<V2AccessError>) -> ApiResponse {
    let text = error.to_string();
    let with_text = |status| response::message(status, text.as_bytes());
    let internal =
        || response::message(StatusCode::INTERNAL_SERVER_ERROR, b"Internal Server Error");
    match error {
        MemberChangeError::Denied(error) => unauthorized(error),
        MemberChangeError::Invalid(error) => match (error, change) {
            (
                MemberError::IdExists | MemberError::PeerUrlExists | MemberError::TooManyLearners,
                _,
            ) => with_text(StatusCode::CONFLICT),
            (MemberError::IdRemoved, MemberChange::Remove { id }) => {
                let text = format!("Member permanently removed: {id:x}");
                response::message(StatusCode::GONE, text.as_bytes())
            }
            (
                MemberError::IdNotFound,
                MemberChange::Remove { id } | MemberChange::Update { id, .. },
            ) => no_such_member(format!("{id:x}").as_bytes()),
            (
                MemberError::IdRemoved
                | MemberError::IdNotFound
                | MemberError::NotLearner
                | MemberError::LastVoter,
                _,
            ) => internal(),
        },
        MemberChangeError::Unsafe(_) | MemberChangeError::Replica => internal(),
        MemberChangeError::Failed(error) => match error {
            RequestError::MailboxFull => {
                let mut response = with_text(StatusCode::SERVICE_UNAVAILABLE);
                response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
                response
            }
            RequestError::NoData | RequestError::Stopped | RequestError::Unwritable => {
                with_text(StatusCode::SERVICE_UNAVAILABLE)
            }
            RequestError::LimitExceeded
            | RequestError::NoLeader
            | RequestError::TimedOut(_)
            | RequestError::Interrupted
            | RequestError::TooLarge
            | RequestError::NoSpace
            | RequestError::LearnerNotReady
            | RequestError::Unsupported(_) => internal(),
        },
    }
}

fn content_type_error(value: Option<&header::HeaderValue>) -> Option<ApiResponse> {
    let value = value.map_or(&b""[..], header::HeaderValue::as_bytes);
    let kind = match value.iter().position(|&b| b == b';') {
        Some(end) => value[..end].trim_ascii().to_ascii_lowercase(),
        None => value.to_vec(),
    };
    if kind == b"application/json" {
        return None;
    }
    let text = [b"Bad Content-Type ", &kind[..], b", accept application/json"].concat();
    Some(response::message(StatusCode::UNSUPPORTED_MEDIA_TYPE, &text))
}

#[derive(Deserialize)]
struct MemberRequest {
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    learner: bool,
}

/// A valid request to add or update a member.
struct MemberChangeRequest {
    /// Sorted.
    peer_urls: Vec<String>,
    learner: bool,
}

/// Whether a body is a valid request to add or update a member.
#[doc(hidden)]
pub fn is_member(body: &[u8]) -> bool {
    parse(body).is_ok()
}

/// Parses a request. Error messages match etcd's where an equivalent exists.
fn parse(body: &[u8]) -> Result<MemberChangeRequest, String> {
    let request: MemberRequest = serde_json::from_slice(body).map_err(|error| {
        if error.is_eof() { "unexpected end of JSON input".to_owned() } else { error.to_string() }
    })?;
    let urls = membership::peer_urls(&request.peer_urls).map_err(|error| error.to_string())?;
    Ok(MemberChangeRequest { peer_urls: urls, learner: request.learner })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_requests_get_etcds_error_messages() {
        for (body, expected) in [
            (r#"{"peerURLs":[]}"#, Err("no valid URLs given")),
            ("{}", Err("no valid URLs given")),
            ("", Err("unexpected end of JSON input")),
            (r#"{"peerURLs":"#, Err("unexpected end of JSON input")),
            (r#"{"peerURLs":["http://a:1/"]}"#, Err("URL must not contain a path: http://a:1/")),
            (
                r#"{"peerURLs":["http://a"]}"#,
                Err(r#"URL address does not have the form "host:port": http://a"#),
            ),
            (
                r#"{"peerURLs":["http://[::1]"]}"#,
                Err(r#"URL address does not have the form "host:port": http://[::1]"#),
            ),
            (r#"{"peerURLs":["a:1"]}"#, Err("URL scheme must be http, https, unix, or unixs: a:1")),
            (r#"{"peerURLs":[" http://b:2","http://[::1]:1"]}"#, Ok("http://[::1]:1 http://b:2")),
        ] {
            let urls = parse(body.as_bytes()).map(|request| request.peer_urls.join(" "));
            assert_eq!(urls, expected.map(str::to_owned).map_err(str::to_owned), "{body}");
        }
        assert!(parse(br#"{"peerURLs":3}"#).is_err());
        let learner = parse(br#"{"peerURLs":["http://a:1"],"isLearner":true,"name":"x"}"#);
        assert!(learner.is_ok_and(|request| request.learner));
    }

    #[test]
    fn ids_are_hex() {
        assert_eq!(parse_id(b"00abc"), Some(MemberId(0xabc)));
        for text in [&b"zz"[..], b"+1", b"leader", b"11112222333344445", b"abc/", b"\xff"] {
            assert_eq!(parse_id(text), None);
        }
    }
}
