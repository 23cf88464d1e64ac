//! `GET /services` and `GET /services/NAME`: the registered instances that the caller may read,
//! optionally as a long poll. See docs/service-reference.md for the reference.

pub(crate) mod query;
mod render;
mod view;

use std::{pin::pin, rc::Rc, sync::Arc};

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, StatusCode, header},
    web::{self, ServiceConfig},
};
use callboard_common::services::DRAINS_NAME;
use futures_util::{TryFutureExt as _, future::OptionFuture};

use self::{
    query::{Format, ServicesQuery},
    view::{SharedView, SharedViews, View},
};
use super::{
    caching,
    connection::await_event,
    context::ConnectionContext,
    long_poll::{self, LongPoll, PollPermit},
    response::{self, ApiResponse},
    rest::{HttpCaller, RestError},
    routing::path_tail,
    stale,
    v3::error::RpcError,
};
use crate::{
    actors::mailbox::pacing,
    service::{
        ApiContext,
        caller::RequestContext,
        jobs::JOBS,
        load::trace,
        staleness::MaxStale,
        watchers::table::{Interest, Selection, WatcherGuard},
    },
    storage::{
        catalog::is_in_spans,
        mvcc::{State, auth::KeySpan},
    },
    types::Revision,
};

/// The path prefix of this API.
pub const SCOPE: &str = "/services";

pub fn routes(config: &mut ServiceConfig) {
    config.app_data(SharedViews::default());
    config.service(web::scope(SCOPE).default_service(web::to(handle)));
}

async fn handle(
    api: ConnectionContext,
    request: HttpRequest,
    mut caller: HttpCaller,
) -> HttpResponse {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        let text = "/services is read-only; register an instance by writing its key, for example \
                    with PUT /kv/services/NAME/ID?ttl=10\n";
        let mut response = response::error_text(StatusCode::METHOD_NOT_ALLOWED, text);
        response::set_header(&mut response, &header::ALLOW, b"GET, HEAD".to_vec());
        return response.map_into_boxed_body();
    }
    let query =
        match ServicesQuery::parse(&path_tail(&request), request.query_string(), request.headers())
        {
            Ok(query) => query,
            Err(error) => return RestError::from(error).to_response().map_into_boxed_body(),
        };
    let (waits, poll) = (query.waits, LongPoll::start(query.timeout));
    let max_stale = query.max_stale.map(MaxStale::new);
    caller.context.max_stale.clone_from(&max_stale);
    let response = pin!(async {
        let result = async {
            caller.authenticate(&api, poll, query.is_serializable).await?;
            let keys = selected_keys(&api, &query);
            let caller = std::mem::take(&mut caller.context);
            let views = request.app_data().cloned().expect("`routes` has added them");
            let mut request =
                ServicesRequest { api: api.clone(), views, caller, poll, query, keys };
            let mut response = request.respond().await?;
            if request.query.is_serializable {
                stale::mark_not_modified(&api, &mut response);
            }
            stale::mark(&api, max_stale.as_deref(), &mut response);
            Ok(response)
        };
        result.await.unwrap_or_else(|error: RestError| caller.error_response(&error))
    });
    if waits { await_event(&request, response).await } else { response.await.map_into_boxed_body() }
}

fn selected_keys(api: &ApiContext, query: &ServicesQuery) -> Vec<KeySpan> {
    let catalog = api.catalog.latest();
    let mut keys: Vec<KeySpan> = query.selection.names().map(|name| catalog.span(name)).collect();
    keys.sort_by(|a, b| a.from.cmp(&b.from));
    keys
}

struct ServicesRequest {
    api: ConnectionContext,
    views: SharedViews,
    caller: RequestContext,
    poll: LongPoll,
    query: ServicesQuery,
    /// The keys of each selected service in ascending order, or those of all services.
    keys: Vec<KeySpan>,
}

impl ServicesRequest {
    async fn authorize(&mut self) -> Result<(), RpcError> {
        let (api, query) = (&self.api, &self.query);
        // Only the leader can tell whether a client's later revision was lost in a restore.
        let known = query.known_etags.iter().filter_map(|tag| stale::split_tag(tag).1);
        let known = known.chain(query.since.map(Revision)).max().filter(|_| query.waits);
        let is_serializable =
            query.is_serializable && known <= Some(api.published.state.load().revision);
        let read =
            api.read_revision(&self.caller, api.connection(), &self.keys[0], is_serializable);
        let max_stale = self.caller.max_stale.as_deref();
        self.poll.read(api, max_stale, pin!(read.err_into())).await?;
        if let Some(max_stale) = max_stale.filter(|_| is_serializable) {
            max_stale.check(api)?;
        }
        api.require_data()?;
        // A poll may outlive its token, so later checks use the user instead.
        self.caller.authenticated = api.stream_user(&self.caller)?;
        Ok(())
    }

    async fn respond(&mut self) -> Result<ApiResponse, RpcError> {
        self.authorize().await?;
        let (api, query) = (&self.api, &self.query);
        let mut auth_change = query.waits.then(|| api.polls().next_auth_change());
        let mut shared = self.shared_view()?;
        if query.is_stop {
            self.register(&shared).complete();
            return Ok(response::empty(StatusCode::NO_CONTENT));
        }
        let mut view = shared.view(self.api.connection(), false).await?;
        let is_required = |tag: &String| {
            tag == "*" || (!self.is_etag_weak() && *stale::split_tag(tag).0 == *view.etag)
        };
        if !query.required_etags.is_empty() && !query.required_etags.iter().any(is_required) {
            let text = "the result does not match If-Match\n";
            let response = response::error_text(StatusCode::PRECONDITION_FAILED, text);
            return Ok(self.with_headers(response, &view));
        }
        let is_conditional = !query.known_etags.is_empty();
        let is_known =
            query.known_etags.iter().any(|tag| tag == "*") || self.known_tag(&view).is_some();
        let must_wait = query.waits
            && match query.since {
                Some(since) => !self.has_changed_since(Revision(since), &shared, &view).await?,
                None => !is_conditional || is_known,
            };
        let mut listing = self.register(&shared);
        // A later revision predates a restore.
        listing.set_known(
            query.since.map(Revision).filter(|it| *it <= view.revision).unwrap_or_default(),
        );
        if !must_wait {
            if query.waits {
                Box::pin(pacing::wait_for_slice()).await;
            }
            return self.response(is_known, &shared, view, listing).await;
        }
        let unreached = query.since.map(Revision).filter(|&since| since > view.revision);
        let (first_etag, permit) =
            (Rc::clone(&view.etag), listing.track(PollPermit::acquire(api))?);
        loop {
            listing.share(&view.unchanged);
            view.body = None; // it is not needed while waiting
            let change = async {
                tokio::select! {
                    biased;
                    Some(()) = OptionFuture::from(auth_change.as_mut()) => Ok(None),
                    next = shared.next_view(&view, query.max_stale.is_none()) => next.map(Some),
                }
            };
            let woken = self.poll.wait(api, self.caller.max_stale.as_deref(), pin!(change)).await;
            let woken = listing.track(woken)?;
            auth_change = Some(api.polls().next_auth_change());
            let (is_timed_out, permitted) = (woken.is_none(), self.shared_view()?);
            view = match woken.flatten() {
                Some(next) if Rc::ptr_eq(&shared, &permitted) && next.revision > view.revision => {
                    next
                }
                _ => permitted.view(self.api.connection(), false).await?,
            };
            shared = permitted;
            let has_changed = if let Some(since) = unreached {
                self.has_changed_since(since, &shared, &view).await?
            } else if is_conditional && query.known_etags != ["*"] {
                self.known_tag(&view).is_none()
            } else {
                view.etag != first_etag
            };
            if has_changed || (is_timed_out && is_conditional) {
                drop(permit);
                return self.response(!has_changed, &shared, view, listing).await;
            }
            if is_timed_out {
                listing.complete();
                return Ok(long_poll::timed_out(
                    view.revision.0.max(query.since.unwrap_or(0)) as i64
                ));
            }
        }
    }

    /// Returns the tag in `If-None-Match` that matches the view or, on a stale member, is newer.
    fn known_tag(&self, view: &View) -> Option<&String> {
        self.query.known_etags.iter().find(|tag| {
            let (tag, revision) = stale::split_tag(tag);
            *tag == *view.etag
                || revision.is_some_and(|known| self.caller.is_ahead_of(view.revision, known))
        })
    }

    /// Lists the request in `/watchers` if it is a long poll.
    fn register(&self, shared: &SharedView) -> WatcherGuard {
        if !self.query.waits {
            return WatcherGuard::default();
        }
        let (ranges, selection) = (shared.ranges().into(), Selection::ALL);
        let interest = Interest { api: "services", is_long_poll: true, ranges, selection };
        let (watchers, named) = (&self.api.monitoring.watchers, &self.query.confirmation);
        let listing = watchers.register_named(interest, None, Revision(0), named.clone());
        listing.set_live(true);
        listing
    }

    /// Returns the results for the caller's current permissions.
    fn shared_view(&self) -> Result<Rc<SharedView>, RpcError> {
        let mut readable = Vec::new();
        for keys in &self.keys {
            readable.append(&mut self.api.readable_part(&self.caller, keys)?);
        }
        Ok(SharedView::of(&self.views, &self.api, &self.query.selection, readable))
    }

    /// Whether the keys or the drains may have changed between revision `since` and the view.
    async fn has_changed_since(
        &self,
        since: Revision,
        shared: &SharedView,
        view: &View,
    ) -> Result<bool, RpcError> {
        if since >= view.revision {
            // A future revision predates a restore, if this member is current.
            return Ok(since > view.revision && !self.caller.is_ahead_of(view.revision, since));
        }
        let state = self.api.published.state.load_full();
        if since < state.compacted || since >= view.changed_at {
            return Ok(since < state.compacted);
        }
        let readable = Arc::clone(&shared.readable);
        let drains = [self.api.catalog.latest().span(Some(DRAINS_NAME))];
        let is_relevant =
            move |key: &[u8]| is_in_spans(&readable, key) || is_in_spans(&drains, key);

        Ok(JOBS
            .encodings
            .run(self.api.connection(), move || has_changes(&state, since, is_relevant))
            .await?)
    }

    /// Whether bodies with the same tag can differ, because they contain the store's revision.
    fn is_etag_weak(&self) -> bool {
        self.query.selection.format == Format::Json
    }

    async fn response(
        &self,
        is_not_modified: bool,
        shared: &SharedView,
        mut view: View,
        mut listing: WatcherGuard,
    ) -> Result<ApiResponse, RpcError> {
        listing.complete();
        if is_not_modified {
            listing.advance(view.revision);
            return Ok(self.with_headers(response::empty(StatusCode::NOT_MODIFIED), &view));
        }
        if view.body.is_none() {
            view = shared.view(self.api.connection(), true).await?;
        }
        let json = view.body.take().ok_or(RpcError::TooManyRequests)?;
        trace::attach(listing.receipt(view.revision));
        let start = (self.query.selection.format == Format::Json)
            .then(|| format!(r#"{{"revision":{},"#, view.revision.0).into_bytes());
        Ok(self.with_headers(response::shared_json(start.unwrap_or_default(), json), &view))
    }

    fn with_headers(&self, mut response: ApiResponse, view: &View) -> ApiResponse {
        // Unlike the store's revision, this one leaves the tag the same while other keys change.
        let own = || format!("{}{}", view.etag, stale::tag_suffix(view.changed_at));
        let tag = self.known_tag(view).cloned().unwrap_or_else(own);
        let etag = format!("{}\"{tag}\"", if self.is_etag_weak() { "W/" } else { "" });
        response::set_header(&mut response, &header::ETAG, etag.into_bytes());
        response::set_number(&mut response, &long_poll::REVISION, view.revision.0);
        if self.query.has_etag_parameter {
            caching::avoid_not_modified(&mut response);
        }
        response
    }
}

/// Whether a relevant key has changed after `since`.
fn has_changes(state: &State, since: Revision, is_relevant: impl Fn(&[u8]) -> bool) -> bool {
    let mut changes = state.history_from(since.next()).flat_map(|record| &record.changes);
    changes.any(|change| is_relevant(change.key()))
}
