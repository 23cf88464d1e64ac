//! `/v2/keys/…`: reads use the published state, and writes go through the Raft log.

use std::{borrow::Cow, sync::Arc};

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, StatusCode, header},
    web::ServiceConfig,
};
use bytes::Bytes;

use super::{
    error::{RequestCode, V2Error},
    event,
    headers::set_indexes,
    media_type,
    params::{Params, invalid_request},
    watch,
};
use crate::{
    audit_log::KeepAlive,
    clock::wall_clock,
    command::{Command, KeyRange, V2Command, V2Compare, V2Op, V2Write, V3Range},
    http::{
        body::{BodyError, RequestBody},
        chunked::EncodedResponse,
        connection::{needs_clean_end, stream_events},
        context::ConnectionContext,
        credentials::v2_credentials,
        path::{COMPONENTS_MAX, is_too_deep},
        response::{self, ApiResponse},
        routing::{Prefix, path_tail},
    },
    memory::BudgetPermit,
    metrics::V2RequestKind,
    service::{
        ApiContext,
        access::Confirm,
        error::RequestError,
        jobs::run_with,
        limits::RequestClass,
        load::trace,
        quota::WriteCost,
        reads::INLINE_WORK_MAX,
        v2_access::{Credentials, ReadGrant, ReadScope},
    },
    storage::{
        apply::Applied,
        mvcc::{
            State,
            record::{Action, KeyRecord, RevisionRecord},
            watch::EventSelector,
        },
        v2_tree::{
            V2Event, V2StoreError,
            expiry::only_renews_ttl,
            permissions::{self, RequestPath},
            read, target,
        },
        v3,
    },
    types::Revision,
};

/// The methods that `/v2/keys` accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    Get,
    Head,
    Put,
    Post,
    Delete,
}

impl Verb {
    fn from_method(method: &Method) -> Option<Verb> {
        Some(match *method {
            Method::GET => Verb::Get,
            Method::HEAD => Verb::Head,
            Method::PUT => Verb::Put,
            Method::POST => Verb::Post,
            Method::DELETE => Verb::Delete,
            _ => return None,
        })
    }
}

/// The path prefix of this API.
pub const SCOPE: &str = "/v2/keys";

pub fn routes(config: &mut ServiceConfig) {
    config.service(Prefix(SCOPE, handle));
}

async fn handle(request: &HttpRequest) -> HttpResponse {
    let (api, credentials) = (&ConnectionContext::of(request), v2_credentials(request));
    let response = match Verb::from_method(request.method()) {
        None => Ok(response::method_not_allowed(Some("HEAD,GET,PUT,POST,DELETE"))),
        Some(verb) => dispatch(api, verb, request, &credentials).await,
    };
    stream_events(request, response.unwrap_or_else(|error| error_response(api, &error)))
}

/// The futures that wait are boxed, so that they do not enlarge that of a plain read.
async fn dispatch(
    api: &ConnectionContext,
    verb: Verb,
    request: &HttpRequest,
    credentials: &Credentials,
) -> Result<ApiResponse, V2Error> {
    api.require_data()?;
    if api.is_corrupt(&api.published.state.load()) {
        return Err(V2Error::Corrupt);
    }
    let path = path_tail(request);
    let has_slash = path.ends_with(b"/") && *path != *b"/";
    let key = match path.strip_suffix(b"/").unwrap_or(&path) {
        b"" => b"/",
        key => key,
    };
    if !matches!(verb, Verb::Get | Verb::Head) {
        let path = RequestPath { path: key, has_slash };
        return Box::pin(change(api, verb, request, credentials, path)).await;
    }
    let get = GetRequest::from_params(
        &Params::parse(request.query_string(), b"", verb == Verb::Get)?,
        verb,
    );
    if let GetRequest::Read { recursive } = get {
        let state = api.published.state.load();
        if !state.auth().enabled()
            && let Some(response) = read_now(api, &state, key, recursive)
        {
            return Ok(response);
        }
    }
    if matches!(get, GetRequest::Watch { .. }) {
        trace::set_awaits_event();
    }
    let scope = get.scope(Bytes::copy_from_slice(key), has_slash);
    Box::pin(async move {
        if matches!(get, GetRequest::QuorumRead { .. }) {
            api.read_index().await?;
        }
        let is_local = matches!(get, GetRequest::Read { .. });
        let confirm = if is_local { Confirm::IfPossible } else { Confirm::Always };
        let grant = credentials.authorize(api, &scope, confirm).await?;
        Ok(get.handle(api.clone(), request, scope.path, grant).await)
    })
    .await
}

/// Handles a PUT, POST or DELETE.
async fn change(
    api: &ConnectionContext,
    verb: Verb,
    request: &HttpRequest,
    credentials: &Credentials,
    RequestPath { path, has_slash }: RequestPath<'_>,
) -> Result<ApiResponse, V2Error> {
    // Errors in the body take precedence over those in the query.
    let form = if verb == Verb::Delete { Bytes::new() } else { form_body(api, request).await? };
    let params = Params::parse(request.query_string(), &form, false)?;
    let no_value_on_success = params.no_value_on_success;
    let op = if verb == Verb::Delete { delete_op(params) } else { write_op(verb, params, &form) };
    let command = V2Command { path: path.to_vec(), op, caller: None };
    write(api, credentials, command, (has_slash, no_value_on_success)).await
}

/// Reads a form body. A body of any other content type is read and discarded.
async fn form_body(api: &ConnectionContext, request: &HttpRequest) -> Result<Bytes, V2Error> {
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let content_type = content_type.map_or(&b""[..], header::HeaderValue::as_bytes);
    let is_form = media_type::is_form(content_type);
    let limit = api.settings.max_request_bytes;
    let bad_form = |cause: String| invalid_request(RequestCode::InvalidForm, cause);
    let read = RequestBody::of(request).read(limit, Some(api)).await;
    let is_form = is_form.map_err(|error| bad_form(error.to_string()))?;
    match read {
        Ok(bytes) if is_form => Ok(bytes),
        Ok(_) => Ok(Bytes::new()),
        Err(BodyError::NoPermit(error)) => Err(error.into()),
        Err(error @ (BodyError::TooLarge | BodyError::Broken | BodyError::Slow)) => {
            Err(bad_form(error.to_string()))
        }
    }
}

/// The kinds of GET and HEAD requests.
enum GetRequest {
    Read { recursive: bool },
    QuorumRead { recursive: bool },
    Watch { recursive: bool, wait_index: u64, next_event: Option<u64>, stream: bool },
}

impl GetRequest {
    fn from_params(params: &Params<'_>, verb: Verb) -> GetRequest {
        let recursive = params.recursive;
        if params.quorum && verb == Verb::Get {
            return GetRequest::QuorumRead { recursive }; // `quorum` overrides `wait`
        }
        if params.wait {
            let Params { wait_index, next_event, stream, .. } = *params;
            return GetRequest::Watch { recursive, wait_index, next_event, stream };
        }
        GetRequest::Read { recursive }
    }

    fn scope(&self, path: Bytes, has_slash: bool) -> ReadScope {
        let (GetRequest::Read { recursive }
        | GetRequest::QuorumRead { recursive }
        | GetRequest::Watch { recursive, .. }) = self;
        ReadScope {
            path,
            has_slash,
            recursive: *recursive,
            is_watch: matches!(self, GetRequest::Watch { .. }),
        }
    }

    async fn handle(
        self,
        api: ConnectionContext,
        request: &HttpRequest,
        key: Bytes,
        grant: ReadGrant,
    ) -> ApiResponse {
        match self {
            GetRequest::Read { recursive } | GetRequest::QuorumRead { recursive } => {
                read(api, key, recursive, grant).await
            }
            GetRequest::Watch { recursive, wait_index, next_event, stream } => {
                let watch_request = watch::V2WatchRequest {
                    key,
                    recursive,
                    wait_index,
                    next_event,
                    stream,
                    needs_clean_end: needs_clean_end(request.head()),
                    grant,
                };
                match watch::watch(&api, watch_request).await {
                    Ok(response) => count(&api, V2RequestKind::Watch, response),
                    Err(error) => error_response(&api, &error),
                }
            }
        }
    }
}

/// Reads a node for an authorized client. The permission is rechecked because the state may have
/// changed since authorization.
async fn read(
    api: ConnectionContext,
    key: Bytes,
    recursive: bool,
    grant: ReadGrant,
) -> ApiResponse {
    {
        let state = api.published.state.load();
        if !grant.is_still_valid(&state) {
            return error_response(&api, &V2Error::Unauthorized);
        }
        if let Some(response) = read_now(&api, &state, &key, recursive) {
            return response;
        }
    }
    read_on_blocking_pool(api, key, recursive, grant).await
}

/// Reads a file or a small directory (few keys, little data). Returns `None` if the read is too
/// expensive for this thread, or has to wait for memory.
fn read_now(
    api: &ConnectionContext,
    state: &State,
    key: &[u8],
    recursive: bool,
) -> Option<ApiResponse> {
    let limit = read::ReadLimit { records: INLINE_WORK_MAX, bytes: 1 << 20 };
    let node = read::get_within(state, key, recursive, limit)?;
    let body = node.map(|node| event::node_json(node, wall_clock()));
    let len = if let Ok(EncodedResponse::Whole(bytes)) = &body { bytes.len() } else { 0 };
    api.budgets
        .read_responses
        .has_room(api.connection(), len)
        .then(|| read_response(api, state.revision, body, None))
}

/// Reads a large directory on the blocking pool, to avoid delaying this thread's other connections.
/// The state being read is immutable.
async fn read_on_blocking_pool(
    api: ConnectionContext,
    key: Bytes,
    recursive: bool,
    grant: ReadGrant,
) -> ApiResponse {
    /// The memory of a node in a listing, with a short name.
    const NODE_BYTES: usize = 200;
    let (published, client) = (Arc::clone(&api), grant.budget_client().on(api.connection()));
    let keys = KeyRange::children_of(key.strip_suffix(b"/").unwrap_or(&key));
    let nodes =
        v3::range_cost(&api.published.state.load(), &V3Range { keys, ..V3Range::default() });
    let read = move || {
        let state = published.published.state.load_full();
        if !grant.is_still_valid(&state) {
            return Err(V2Error::Unauthorized);
        }
        let body =
            read::get(&state, &key, recursive).map(|node| event::node_json(node, wall_clock()));
        Ok((state.revision, body))
    };
    let result =
        async { run_with(api.large_read_permit(client, nodes * NODE_BYTES).await?, read).await };
    match result.await {
        Ok((Ok((revision, body)), permit)) => read_response(&api, revision, body, Some(permit)),
        Ok((Err(error), _)) => error_response(&api, &error),
        Err(error) => error_response(&api, &error.into()),
    }
}

fn read_response(
    api: &ConnectionContext,
    revision: Revision,
    body: Result<EncodedResponse, V2StoreError>,
    permit: Option<BudgetPermit>,
) -> ApiResponse {
    api.monitoring.v2_stats.gets.count(body.is_ok());
    match body.map(|body| body.track(&api.budgets.read_responses, api.connection(), permit)) {
        Ok(body) => {
            let mut response = response::with_body(
                StatusCode::OK,
                response::JSON,
                body.into_body(api.connection()),
            );
            set_indexes(&mut response, api, revision.0);
            count(api, V2RequestKind::Read, response)
        }
        Err(error) => error_response(api, &V2Error::Store(error)),
    }
}

fn error_response(api: &ConnectionContext, error: &V2Error) -> ApiResponse {
    count(api, V2RequestKind::Rejected, error.to_response(api))
}

fn count(api: &ApiContext, kind: V2RequestKind, response: ApiResponse) -> ApiResponse {
    api.monitoring.metrics.count_request(kind, response.status().as_u16());
    response
}

/// Returns the operation for a PUT or POST with these parameters.
fn write_op(verb: Verb, params: Params<'_>, body: &Bytes) -> V2Op {
    let write = V2Write {
        dir: params.dir,
        value: shared_value(params.value, body),
        ttl: params.ttl,
        refresh: params.refresh,
    };
    if verb == Verb::Post {
        return V2Op::CreateInOrder(write);
    }
    let compare =
        V2Compare { prev_value: params.prev_value.into_owned(), prev_index: params.prev_index };
    let has_compare = compare.prev_index > 0 || !compare.prev_value.is_empty();
    match params.prev_exist {
        Some(false) => V2Op::Create(write),
        Some(true) if !has_compare => V2Op::Update(write),
        None if !has_compare => V2Op::Set(write),
        Some(true) | None => V2Op::CompareAndSwap { compare, write },
    }
}

fn delete_op(params: Params<'_>) -> V2Op {
    if params.prev_index > 0 || !params.prev_value.is_empty() {
        let (prev_value, prev_index) = (params.prev_value.into_owned(), params.prev_index);
        return V2Op::CompareAndDelete(V2Compare { prev_value, prev_index });
    }
    V2Op::Delete { dir: params.dir, recursive: params.recursive }
}

/// Returns the value, without copying if it is a slice of the body.
fn shared_value(value: Cow<'_, [u8]>, body: &Bytes) -> Bytes {
    match value {
        Cow::Owned(value) => Bytes::from(value),
        Cow::Borrowed(value) => {
            let within = body.as_ptr_range().contains(&value.as_ptr());
            if within { body.slice_ref(value) } else { Bytes::copy_from_slice(value) }
        }
    }
}

/// Authorizes and proposes a write.
///
/// The permission is rechecked at apply time, because this member's view of users and roles may be
/// stale. If that check fails, the write is reauthorized against the latest ones and proposed
/// again.
async fn write(
    api: &ConnectionContext,
    credentials: &Credentials,
    mut command: V2Command,
    (has_slash, no_value_on_success): (bool, bool),
) -> Result<ApiResponse, V2Error> {
    const ATTEMPTS: usize = 3;
    for attempt in 0..ATTEMPTS {
        let request_path = RequestPath { path: &command.path, has_slash };
        let grant = credentials.authorize_write(api, request_path, &command.op).await?;
        let client = (|| credentials.budget_client(&grant), api.connection());
        check_depth(&command)?;
        let cost = WriteCost::of_v2(&api.published.state.load(), &command);
        let permit = api.admit_write(client, RequestClass::of_v2(&command), cost).await?;
        if attempt == 0 {
            check_target(api, &command).await?;
        }
        command.caller = grant.is_checked_in_log.then(|| grant.caller.clone());
        let is_keep_alive = only_renews_ttl(&api.published.state.load(), &command);
        let result = match api.propose(Command::V2(command.clone())).await? {
            Applied::V2(result) => result,
            Applied::V2Denied => continue,
            other => unreachable!("a v2 command was applied as {other:?}"),
        };
        if let Err(error) = &result {
            // It can hold a copy of the value, which the permit covers until it is a response.
            api.budgets.write_responses.wait_for_room(api.connection(), error.cause.len()).await;
        }
        drop(permit);
        let record = result?;
        let versions =
            record.changes.iter().take(1).flat_map(|it| it.before.iter().chain(&it.after));
        api.budgets
            .write_responses
            .wait_for_room(api.connection(), versions.map(KeyRecord::len).sum())
            .await;
        let state = api.published.state.load();
        let request_path = RequestPath { path: &command.path, has_slash };
        let may_read = permissions::is_authorized(&state, &grant.caller, |held| {
            permissions::may_read_result(
                held,
                request_path,
                &command.op,
                record.shows_key(event_of(&record)),
            )
        });
        let mut response = write_response(api, &record, no_value_on_success, may_read);
        if is_keep_alive {
            response.extensions_mut().insert(KeepAlive);
        }
        return Ok(response);
    }
    Err(RequestError::MailboxFull.into()) // users or roles changed during every attempt
}

fn check_depth(command: &V2Command) -> Result<(), V2Error> {
    let more = usize::from(matches!(command.op, V2Op::CreateInOrder(_))); // the generated component
    if is_too_deep(&command.path, more) {
        let cause = format!("a path has at most {COMPONENTS_MAX} components");
        return Err(invalid_request(RequestCode::InvalidField, cause));
    }
    Ok(())
}

/// Rejects a write that would change a key in place of the directory that it hides.
async fn check_target(api: &ApiContext, command: &V2Command) -> Result<(), V2Error> {
    let check = || target::check_proposal(&api.published.state.load(), command);
    if check().is_err() {
        Box::pin(api.read_index()).await?; // the key may have been deleted
        check()?;
    }
    Ok(())
}

/// Returns the only event of a v2 write.
fn event_of(record: &RevisionRecord) -> EventSelector {
    if record.dir.is_some() { EventSelector::Dir } else { EventSelector::Change(0) }
}

fn write_response(
    api: &ConnectionContext,
    record: &RevisionRecord,
    no_value_on_success: bool,
    may_read: bool,
) -> ApiResponse {
    let event = V2Event::from_record(record, event_of(record));
    let status = if event.created() { StatusCode::CREATED } else { StatusCode::OK };
    let omits_nodes = no_value_on_success
        && matches!(
            event.action,
            Action::Set | Action::Create | Action::Update | Action::CompareAndSwap
        );
    let body = if omits_nodes || !may_read {
        event::action_json(event.action)
    } else {
        event::event_json(&event)
    };
    let mut response =
        response::json(status, api.budgets.write_responses.track(api.connection(), body.into()));
    set_indexes(&mut response, api, record.revision.0);
    count(api, V2RequestKind::Write, response)
}
