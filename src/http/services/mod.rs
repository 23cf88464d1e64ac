//! `GET /services` and `GET /services/NAME`: the registered instances that the caller may read,
//! optionally as a long poll. See docs/service-discovery.md for the reference.

mod query;
mod render;

use std::sync::Arc;

use actix_http::{Method, Request, StatusCode, header};
use futures_util::{FutureExt as _, future::select_all};

use self::{
    query::ServicesQuery,
    render::{Rendered, render},
};
use super::{
    blocking::run_blocking,
    body, credentials,
    long_poll::{self, LongPoll, await_change},
    response::{self, ApiResponse, RouteOutcome},
    rest::{RestError, authenticate},
    v3::{
        Services,
        error::{RpcError, STOPPED},
    },
};
use crate::{
    service::{ApiContext, caller::RequestContext, limits::RequestClass},
    storage::{
        catalog::is_in_spans,
        mvcc::{State, auth::KeySpan},
    },
    types::Revision,
};

/// The path prefix of this API.
pub const PATH: &[u8] = b"/services";

/// Responses with more instances than this are encoded on the blocking pool.
const INLINE_INSTANCES_MAX: usize = 400;

/// Handles a request. `path` is the decoded remainder after [`PATH`].
pub fn handle(
    api: &Arc<ApiContext>,
    path: &[u8],
    query: &str,
    request: &mut Request,
) -> RouteOutcome {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let text = "/services is read-only; register an instance by writing its key, for example \
                    with PUT /kv/services/NAME/ID?ttl=10\n";
        let mut response = response::error_text(StatusCode::METHOD_NOT_ALLOWED, text);
        response::set_header(&mut response, &header::ALLOW, b"GET, HEAD".to_vec());
        return RouteOutcome::Now(response);
    }
    let headers = request.head().headers();
    let query = match ServicesQuery::parse(path, query, headers) {
        Ok(query) => Arc::new(query),
        Err(error) => return RouteOutcome::Now(RestError::from(error).to_response()),
    };
    let password = headers.get(header::AUTHORIZATION);
    let password = password.and_then(|value| credentials::basic(value.as_bytes()));
    let mut services_request = ServicesRequest {
        api: Arc::clone(api),
        rpcs: Services::new(Arc::clone(api)),
        caller: RequestContext { api: "http", ..credentials::caller(request) },
        keys: api.catalog.latest().span(query.service.as_deref()),
        query,
    };
    let (declared_len, payload) = (body::declared_len(request.head()), request.take_payload());
    RouteOutcome::later(async move {
        body::discard(payload, declared_len).await;
        let ServicesRequest { api, caller, .. } = &mut services_request;
        if let Some((user, password)) = password
            && let Err(error) = authenticate(api, caller, &user, &password).await
        {
            return error.to_response();
        }
        api.wait_for_token(caller).await;
        let response = services_request.respond().await;
        response.unwrap_or_else(|error| RestError::from(error).to_response())
    })
}

struct ServicesRequest {
    api: Arc<ApiContext>,
    rpcs: Services,
    caller: RequestContext,
    query: Arc<ServicesQuery>,
    /// The keys of the requested services.
    keys: KeySpan,
}

/// The result of the query at one revision.
struct View {
    revision: Revision,
    readable: Vec<KeySpan>,
    rendered: Rendered,
}

impl ServicesRequest {
    async fn respond(&self) -> Result<ApiResponse, RpcError> {
        let query = &self.query;
        let poll = LongPoll::start(&self.api, query.timeout);
        let mut auth_changes = self.api.published.auth_stamp.subscribe();
        let mut view = self.read(query.is_serializable).await?;
        let is_conditional = !query.known_etags.is_empty();
        let is_known = |view: &View| {
            query.known_etags.iter().any(|known| known == "*" || *known == view.rendered.etag)
        };
        let must_wait = query.waits
            && match query.since {
                Some(since) => !self.has_changed_since(Revision(since), &view).await?,
                None => !is_conditional || is_known(&view),
            };
        if !must_wait {
            return self.response(is_known(&view), view);
        }
        let first_etag = view.rendered.etag.clone();
        loop {
            // The body is not needed while waiting, and there may be many waiters.
            let View { revision, readable, rendered } = view;
            drop(rendered);
            let change = async {
                tokio::select! {
                    biased;
                    _ = auth_changes.changed() => Ok(()),
                    changed = self.await_change(&readable, revision) => changed,
                }
            };
            let is_timed_out = poll.wait(change).await?.is_none();
            view = self.read(true).await?;
            let has_changed = view.rendered.etag != first_etag;
            if has_changed || (is_timed_out && is_conditional) {
                return self.response(!has_changed, view);
            }
            if is_timed_out {
                return Ok(long_poll::timed_out(view.revision.0 as i64));
            }
        }
    }

    async fn read(&self, is_serializable: bool) -> Result<View, RpcError> {
        let api = &self.api;
        // This read has no result. It performs the same checks as any other, and waits for the read
        // index.
        self.rpcs.read_part(&self.caller, &self.keys, is_serializable, |_, _| 0, |_, _| ()).await?;
        let catalog = api.catalog.current(api.published.state.load_full()).await.ok_or(STOPPED)?;
        let readable = api.readable_part(&self.caller, &self.keys)?; // permissions may have changed
        let is_large =
            catalog.instances(self.query.service.as_deref()).nth(INLINE_INSTANCES_MAX).is_some();
        let query = Arc::clone(&self.query);
        let view = move || {
            let rendered = render(&catalog, &readable, &query);
            View { revision: catalog.revision(), readable, rendered }
        };
        if !is_large {
            return Ok(view());
        }
        let _permit = api.limits.acquire(self.offload_class())?;
        run_blocking(view).await.ok_or(STOPPED)
    }

    /// Returns the class that limits this request's work on the blocking pool. One change wakes all
    /// long polls of a service, which would exceed the much lower limit on large reads.
    fn offload_class(&self) -> RequestClass {
        if self.query.waits { RequestClass::Held } else { RequestClass::Large }
    }

    /// Whether the keys may have changed between revision `since` and the view.
    async fn has_changed_since(&self, since: Revision, view: &View) -> Result<bool, RpcError> {
        if since >= view.revision {
            return Ok(since > view.revision); // a future revision predates a restore
        }
        let (state, readable) = (self.api.published.state.load_full(), view.readable.clone());
        let _permit = self.api.limits.acquire(self.offload_class())?;
        run_blocking(move || has_changes(&state, &readable, since)).await.ok_or(STOPPED)
    }

    /// Waits until a key in one of the spans may have changed after `revision`.
    async fn await_change(&self, spans: &[KeySpan], revision: Revision) -> Result<(), RpcError> {
        let changes = spans.iter().map(|span| {
            let end = span.to.as_ref().map_or_else(|| vec![0], |to| to.to_vec());
            await_change(&self.rpcs, &self.caller, (span.from.to_vec(), end), revision.0 as i64)
                .boxed_local()
        });
        select_all(changes).await.0
    }

    fn response(&self, is_not_modified: bool, view: View) -> Result<ApiResponse, RpcError> {
        let Rendered { body, etag } = view.rendered;
        let mut response = if is_not_modified {
            response::empty(StatusCode::NOT_MODIFIED)
        } else {
            response::json(StatusCode::OK, self.api.limits.track_response(body.into())?)
        };
        response::set_header(&mut response, &header::ETAG, format!("\"{etag}\"").into_bytes());
        response::set_number(&mut response, &long_poll::REVISION, view.revision.0);
        if self.query.waits {
            long_poll::forbid_caching(&mut response);
        } else {
            response::set_header(&mut response, &header::CACHE_CONTROL, b"no-cache".to_vec());
        }
        Ok(response)
    }
}

/// Whether a key in `spans` has changed after `since`, or the history no longer tells.
fn has_changes(state: &State, spans: &[KeySpan], since: Revision) -> bool {
    let mut changes = state.history_from(since.next()).flat_map(|record| &record.changes);
    since < state.compacted || changes.any(|change| is_in_spans(spans, change.key()))
}
