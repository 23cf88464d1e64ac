//! `GET /services` and `GET /services/NAME`: the registered instances that the caller may read,
//! optionally as a long poll. See docs/service-discovery.md for the reference.

mod feed;
mod query;
mod render;

use std::{pin::pin, rc::Rc, sync::Arc};

use actix_http::{Method, Request, StatusCode, header};
use bytes::Bytes;
use callboard_common::services::DRAINS_NAME;
use futures_util::stream;

use self::{
    feed::{Feed, View},
    query::{Format, ServicesQuery},
};
use super::{
    blocking::run_blocking,
    body,
    credentials::{self, Challenge},
    long_poll::{self, LongPoll, PollPermit},
    response::{self, ApiBody, ApiResponse, CHUNK_BYTES, RouteOutcome},
    rest::{RestError, check_credentials},
    v3::{
        Services,
        error::{RpcError, STOPPED, TOO_MANY_REQUESTS},
    },
};
use crate::{
    service::{
        ApiContext,
        activity::{
            trace,
            watchers::{Interest, Selection, WatcherGuard},
        },
        caller::RequestContext,
    },
    storage::{
        catalog::is_in_spans,
        mvcc::{State, auth::KeySpan},
    },
    types::Revision,
};

/// The path prefix of this API.
pub const PATH: &[u8] = b"/services";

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
        Ok(query) => query,
        Err(error) => return RouteOutcome::Now(RestError::from(error).to_response()),
    };
    let password = headers.get(header::AUTHORIZATION);
    let password = password.and_then(|value| credentials::basic(value.as_bytes()));
    let challenge = Challenge::for_request(headers);
    let catalog = api.catalog.latest();
    let mut keys: Vec<KeySpan> = query.selection.names().map(|name| catalog.span(name)).collect();
    keys.sort_by(|a, b| a.from.cmp(&b.from));
    let mut services_request = ServicesRequest {
        api: Arc::clone(api),
        caller: RequestContext { api: "http", ..credentials::caller(request) },
        poll: LongPoll::start(query.timeout),
        query,
        keys,
    };
    let (declared_len, payload) = (body::declared_len(request.head()), request.take_payload());
    RouteOutcome::later(async move {
        body::discard(payload, declared_len).await;
        let ServicesRequest { api, caller, poll, .. } = &mut services_request;
        let response = match check_credentials(api, caller, password, *poll).await {
            Ok(()) => services_request.respond().await.map_err(RestError::from),
            Err(error) => Err(error),
        };
        response.unwrap_or_else(|error| challenge.add_to(error.to_response()))
    })
}

struct ServicesRequest {
    api: Arc<ApiContext>,
    caller: RequestContext,
    poll: LongPoll,
    query: ServicesQuery,
    /// The keys of each selected service in ascending order, or those of all services.
    keys: Vec<KeySpan>,
}

impl ServicesRequest {
    async fn respond(&self) -> Result<ApiResponse, RpcError> {
        let (api, query) = (&self.api, &self.query);
        // This read has no result. It performs the same checks as any other, and waits for the read
        // index.
        let (rpcs, keys) = (Services::new(Arc::clone(api)), &self.keys[0]);
        let read = rpcs.read_part(&self.caller, keys, query.is_serializable, |_, _| 0, |_, _| ());
        self.poll.read(api, pin!(read)).await?;
        api.require_data()?;

        let mut auth_changes = api.published.auth_stamp.subscribe();
        let mut feed = self.feed()?;
        let mut view = feed.view(false).await?;
        let is_required = |tag: &String| tag == "*" || (!self.is_etag_weak() && *tag == *view.etag);
        if !query.required_etags.is_empty() && !query.required_etags.iter().any(is_required) {
            let text = "the result does not match If-Match\n";
            let response = response::error_text(StatusCode::PRECONDITION_FAILED, text);
            return Ok(self.with_headers(response, &view));
        }
        let is_conditional = !query.known_etags.is_empty();
        let is_known = query.known_etags.iter().any(|tag| tag == "*" || *tag == *view.etag);
        let must_wait = query.waits
            && match query.since {
                Some(since) => !self.has_changed_since(Revision(since), &feed, &view).await?,
                None => !is_conditional || is_known,
            };
        let mut listing = self.register(&feed);
        if !must_wait {
            return self.response(is_known, &feed, view, listing).await;
        }
        let (first_etag, permit) = (Rc::clone(&view.etag), PollPermit::acquire(api)?);
        loop {
            listing.share(&view.unchanged);
            view.body = None; // it is not needed while waiting
            let change = async {
                tokio::select! {
                    biased;
                    _ = auth_changes.changed() => Ok(None),
                    next = feed.next_view(&view) => next.map(Some),
                }
            };
            let woken = self.poll.wait(api, pin!(change)).await?;
            let (is_timed_out, permitted) = (woken.is_none(), self.feed()?);
            view = match woken.flatten() {
                Some(next) if Rc::ptr_eq(&feed, &permitted) && next.revision > view.revision => {
                    next
                }
                _ => permitted.view(false).await?,
            };
            feed = permitted;
            let has_changed = view.etag != first_etag;
            if has_changed || (is_timed_out && is_conditional) {
                drop(permit);
                return self.response(!has_changed, &feed, view, listing).await;
            }
            if is_timed_out {
                listing.complete();
                return Ok(long_poll::timed_out(view.revision.0 as i64));
            }
        }
    }

    /// Lists the request in `/watchers` if it is a long poll.
    fn register(&self, feed: &Feed) -> WatcherGuard {
        if !self.query.waits {
            return WatcherGuard::default();
        }
        let (ranges, selection) = (feed.ranges().into(), Selection::ALL);
        let interest = Interest { api: "services", is_long_poll: true, ranges, selection };
        let listing = self.api.monitoring.activity.watchers.register(interest, None, Revision(0));
        listing.set_live(true);
        listing
    }

    /// Returns the feed for the caller's current permissions.
    fn feed(&self) -> Result<Rc<Feed>, RpcError> {
        let mut readable = Vec::new();
        for keys in &self.keys {
            readable.append(&mut self.api.readable_part(&self.caller, keys)?);
        }
        Ok(Feed::of(&self.api, &self.query.selection, readable))
    }

    /// Whether the keys or the drains may have changed between revision `since` and the view.
    async fn has_changed_since(
        &self,
        since: Revision,
        feed: &Feed,
        view: &View,
    ) -> Result<bool, RpcError> {
        if since >= view.revision {
            return Ok(since > view.revision); // a future revision predates a restore
        }
        let state = self.api.published.state.load_full();
        if since < state.compacted || since >= view.changed_at {
            return Ok(since < state.compacted);
        }
        let readable = Arc::clone(&feed.readable);
        let drains = [self.api.catalog.latest().span(Some(DRAINS_NAME))];
        let is_relevant =
            move |key: &[u8]| is_in_spans(&readable, key) || is_in_spans(&drains, key);

        run_blocking(move || has_changes(&state, since, is_relevant)).await.ok_or(STOPPED)
    }

    /// Whether bodies with the same tag can differ, because they contain the store's revision.
    fn is_etag_weak(&self) -> bool {
        self.query.selection.format == Format::Json
    }

    async fn response(
        &self,
        is_not_modified: bool,
        feed: &Feed,
        mut view: View,
        mut listing: WatcherGuard,
    ) -> Result<ApiResponse, RpcError> {
        listing.complete();
        if is_not_modified {
            listing.advance(view.revision);
            return Ok(self.with_headers(response::empty(StatusCode::NOT_MODIFIED), &view));
        }
        if view.body.is_none() {
            view = feed.view(true).await?;
        }
        let shared = view.body.take().ok_or(TOO_MANY_REQUESTS)?;
        trace::attach(listing.receipt(view.revision));
        let start = (self.query.selection.format == Format::Json)
            .then(|| Bytes::from(format!(r#"{{"revision":{},"#, view.revision.0)));
        let length = start.as_ref().map_or(0, Bytes::len) + shared.len();
        let chunks = (0..shared.len()).step_by(CHUNK_BYTES);
        let chunks = chunks.map(move |at| shared.slice(at..shared.len().min(at + CHUNK_BYTES)));
        let body = Box::pin(stream::iter(start.into_iter().chain(chunks)));
        let body = ApiBody::Chunked(length as u64, body);
        Ok(self.with_headers(response::with_body(StatusCode::OK, response::JSON, body), &view))
    }

    fn with_headers(&self, mut response: ApiResponse, view: &View) -> ApiResponse {
        let etag = format!("{}\"{}\"", if self.is_etag_weak() { "W/" } else { "" }, view.etag);
        response::set_header(&mut response, &header::ETAG, etag.into_bytes());
        response::set_number(&mut response, &long_poll::REVISION, view.revision.0);
        if self.query.waits {
            long_poll::forbid_caching(&mut response);
        } else {
            response::set_header(&mut response, &header::CACHE_CONTROL, b"no-cache".to_vec());
        }
        response
    }
}

/// Whether a relevant key has changed after `since`.
fn has_changes(state: &State, since: Revision, is_relevant: impl Fn(&[u8]) -> bool) -> bool {
    let mut changes = state.history_from(since.next()).flat_map(|record| &record.changes);
    changes.any(|change| is_relevant(change.key()))
}
