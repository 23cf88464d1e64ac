//! Long polls: for the changes after a revision, or for a key or a folder to differ from the
//! client's copy.

use std::{pin::pin, rc::Rc};

use actix_http::{StatusCode, header};
use futures_util::TryFutureExt as _;
use smallvec::SmallVec;

use super::{
    RestError, RestRequest,
    changes::ChangeEncoder,
    folder::{FolderList, FolderQuery, SharedFolder, TooLarge},
    keys::{mod_revision, not_found, set_etag, set_revision},
    params::LIMIT_MAX,
};
use crate::{
    actors::mailbox::pacing,
    command::V3Range,
    http::{
        long_poll::{self, PollPermit},
        response::{self, ApiResponse},
        stale,
        v3::error::RpcError,
    },
    metrics::GaugeGuard,
    service::{
        feed::{ChangePoll, PolledChange},
        load::trace,
        watchers::table::{Interest, Selection, WatcherGuard},
    },
    storage::mvcc::{auth::KeySpan, watch::Topic},
    types::Revision,
};

impl RestRequest {
    /// Returns the changes of the next revision that has any or, with `limit`, of all that are
    /// waiting. At the timeout, returns the revision up to which there are none.
    pub(super) async fn wait_for_events(&mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_in_poll(&["since", "values", "limit"])?;
        self.reject_conditions()?;
        self.authorize_poll().await?;
        let has_timeout = self.params.timeout.is_some();
        let current = self.api.published.state.load().revision.0 as i64;
        let mut since = self.params.since.unwrap_or(current);
        // Otherwise the client would miss the changes until the store has reached that revision. On a
        // stale member, the poll ends when the member is current, and the next one is checked.
        if since > current && Box::pin(self.is_newer_than_store(since)).await? == Some(true) {
            return Err(RestError::future_revision());
        }
        loop {
            match self.next_events(since).await {
                Err(RpcError::Compacted) if has_timeout => {
                    since =
                        Box::pin(self.unchanged_until(since)).await?.ok_or(RpcError::Compacted)?;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Whether the client has seen a revision that does not exist yet, which means that the store was
    /// replaced by an older one. `None` if the request has accepted a stale copy, which cannot tell.
    pub(super) async fn is_newer_than_store(
        &self,
        revision: i64,
    ) -> Result<Option<bool>, RpcError> {
        let is_newer = || revision > self.api.published.state.load().revision.0 as i64;
        if !is_newer() {
            return Ok(Some(false));
        }
        // This member may just be lagging.
        let caught_up = pin!(self.api.wait_until_readable(&self.caller).err_into());
        self.poll.read(&self.api, self.max_stale(), caught_up).await?;
        Ok(self.caller.stale_age().is_none().then(is_newer))
    }

    /// Records that a named watcher exits. The request may have all parameters of its polls.
    pub(super) async fn record_stop(&mut self) -> Result<ApiResponse, RestError> {
        self.authorize_poll().await?;
        self.register(Revision(0)).complete();
        Ok(response::empty(StatusCode::NO_CONTENT))
    }

    /// Lists the poll in `/watchers`. `start` applies if the client has named no revision.
    fn register(&self, start: Revision) -> WatcherGuard {
        let (ranges, selection) = (SmallVec::from([self.keys.clone()]), Selection::ALL);
        let interest = Interest { api: "kv", is_long_poll: true, ranges, selection };
        let after = self.params.since.map(|since| Revision(since as u64));
        let watchers = &self.api.monitoring.watchers;
        let listing = watchers.register_named(interest, after, start, self.confirmation.clone());
        listing.set_known(after.unwrap_or_default());
        listing
    }

    /// Returns the current revision if the keys are known not to have changed after `since`. This
    /// needs no history, so a client of quiet keys can continue although other keys have caused a
    /// compaction.
    async fn unchanged_until(&self, since: i64) -> Result<Option<i64>, RpcError> {
        let query = V3Range {
            keys: self.keys.clone(),
            min_mod_revision: since + 1,
            limit: 1,
            keys_only: true,
            ..V3Range::default()
        };
        let modified = self.read_range(query, true).await?;
        let state = self.api.published.state.load();
        let is_unchanged =
            modified.keys.is_empty() && !state.may_have_deletions_after(Revision(since as u64));
        Ok(is_unchanged.then_some(modified.revision.0 as i64))
    }

    /// Authorizes a poll. It may outlive its token, so later checks use the user instead.
    async fn authorize_poll(&mut self) -> Result<(), RpcError> {
        let confirm = self.api.confirmation_for(&self.caller);
        let user = self.api.require_watch(&self.caller, &self.keys, confirm).await?;
        self.caller.authenticated = user;
        Ok(())
    }

    /// Counts a poll that waits for a change after `after`.
    fn start_poll(&self, after: Revision) -> Result<KeyPoll<'_>, RpcError> {
        let api = &self.api;
        Ok(KeyPoll {
            request: self,
            _permit: PollPermit::acquire(api)?,
            _gauge: GaugeGuard::new(&api.monitoring.metrics.watch_streams),
            poll: ChangePoll::new(api, Topic::Keys(self.keys.clone()), after)
                .needing_leader(self.max_stale().is_none()),
        })
    }

    /// Waits for the first change after `since`, or the timeout.
    async fn next_events(&self, since: i64) -> Result<ApiResponse, RpcError> {
        let (api, mut watch) = (&self.api, self.start_poll(Revision(since as u64))?);
        let mut listing = self.register(Revision(since as u64));
        let change = watch.next(&listing).await;
        listing.complete();
        let Some(change) = change? else {
            let revision = Box::pin(watch.poll.unchanged_until(api)).await;
            if self.params.since.is_some() {
                listing.advance(revision);
            }
            return Ok(long_poll::timed_out(revision.0 as i64));
        };
        let encoder = ChangeEncoder { api, keys: &self.keys, values: self.params.values };
        let (body, revision) = if let Some(limit) = self.params.given_limit() {
            let batch = Box::pin(encoder.batch(&change, limit, watch.poll.cursor().started)).await;
            (batch.body, batch.revision)
        } else {
            (encoder.revision(&change).await, change.shared.record.revision)
        };
        let mut response = response::json(StatusCode::OK, body);
        trace::attach(listing.receipt(revision));
        set_revision(&mut response, revision);
        Ok(response)
    }

    /// Returns the key as soon as it does not match `If-None-Match`, or 304 at the timeout.
    pub(super) async fn wait_for_state(&mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_in_poll(&["tag", "etag", "ttl"])?;
        self.params.shows_ttl()?;
        self.authorize_poll().await?;
        let mut found =
            self.poll.read(&self.api, self.max_stale(), pin!(self.read_key(false))).await?;
        let (mut is_timed_out, mut listing) = (false, self.register(Revision(0)));
        // A stale member must not replace a copy that the client has from a later state.
        let newer_tag = |revision: Revision| {
            let is_ahead = |known: &Revision| self.caller.is_ahead_of(revision, *known);
            let written =
                self.conditions.known_after(revision.0 as i64).map(|tag| Revision(tag as u64));
            let absent = self.conditions.absent_at.filter(is_ahead).map(absent_tag);
            absent.or_else(|| written.filter(is_ahead).map(|tag| tag.to_string()))
        };
        let revision = loop {
            let (exists, after) = (found.record.as_ref().map(mod_revision), found.revision);
            if !self.conditions.is_known_state(exists) && newer_tag(after).is_none() {
                // A client that is always one write behind still confirms the earlier ones.
                let known = self.conditions.oldest_known().filter(|known| Some(*known) < exists);
                listing.set_known(Revision(known.unwrap_or(0).max(0) as u64));
                break after;
            }
            listing.advance(after);
            if is_timed_out {
                break after;
            }
            is_timed_out = match listing.track(self.start_poll(after))?.next(&listing).await {
                Err(RpcError::Compacted) => false,
                change => listing.track(change)?.is_none(),
            };
            // This member's state is at least as new as that of the first, linearizable read.
            found = listing.track(self.read_key(true).await)?;
        };
        let response = if let Some(tag) = newer_tag(revision) {
            let mut response = response::empty(StatusCode::NOT_MODIFIED);
            set_etag(&mut response, tag);
            set_revision(&mut response, revision);
            response
        } else if found.record.is_none() {
            let mut response = if self.conditions.is_known_state(None) {
                response::empty(StatusCode::NOT_MODIFIED)
            } else {
                not_found(revision)
            };
            set_etag(&mut response, absent_tag(revision));
            set_revision(&mut response, revision);
            response
        } else {
            self.key_response(found).await?
        };
        trace::attach(listing.receipt(revision));
        listing.complete();
        Ok(response)
    }

    /// Returns the list of a folder as soon as it does not match `If-None-Match`, or 304 at the timeout.
    pub(super) async fn wait_for_folder(&mut self) -> Result<ApiResponse, RestError> {
        self.params.allow_in_poll(&["tag", "etag", "values", "keys_only", "limit"])?;
        let values = self.params.value_format()?;
        let limit = self.params.given_limit().unwrap_or(LIMIT_MAX as usize);
        self.authorize_poll().await?;
        let api = &self.api;
        let folder =
            SharedFolder::of(&self.folders, FolderQuery { keys: self.keys.clone(), values, limit });
        // A stale member must not replace a copy that the client has from a later state.
        let known_tag = |list: &FolderList| {
            let mut tags = self.conditions.folder_tags.iter().copied();
            tags.find(|tag| {
                tag.at(None) == list.tag
                    || self.caller.is_ahead_of(list.revision, tag.known_revision())
            })
        };
        let mut revision = Box::pin(self.current_revision()).await?;
        let (mut is_timed_out, mut listing) = (false, self.register(Revision(0)));
        let list = loop {
            let list = Box::pin(folder.list(api, revision, |list| known_tag(list).is_none())).await;
            let list = list.map_err(|TooLarge| too_large(limit))?;
            if known_tag(&list).is_none() {
                // A client that is always one write behind still confirms the earlier ones.
                let known =
                    self.conditions.folder_tags.iter().map(|tag| tag.known_revision()).min();
                let known = known.filter(|known| *known < list.tag.known_revision());
                listing.set_known(known.unwrap_or_default());
                break list;
            }
            listing.advance(list.revision);
            if is_timed_out {
                break list;
            }
            drop(list.json); // it is not needed while waiting
            let published = || api.published.state.load().revision;
            let change = listing.track(self.start_poll(list.revision))?.next(&listing).await;
            (is_timed_out, revision) = match change {
                Ok(Some(change)) => (false, change.shared.record.revision),
                Ok(None) => (true, published()),
                Err(RpcError::Compacted) => (false, published()),
                Err(error) => return listing.track(Err(error.into())),
            };
        };
        api.reauthorize_watch(self.caller.authenticated.as_ref(), &self.keys)
            .map_err(RpcError::from)?;
        let (tag, mut response) = if let Some(tag) = known_tag(&list) {
            (tag, response::empty(StatusCode::NOT_MODIFIED))
        } else {
            let start = format!(r#"{{"revision":{},"#, list.revision.0).into_bytes();
            let tag = list.tag.at(Some(list.revision));
            (tag, response::shared_json(start, list.json.expect("the JSON was requested")))
        };
        response::set_header(&mut response, &header::ETAG, tag.to_string().into_bytes());
        set_revision(&mut response, list.revision);
        trace::attach(listing.receipt(list.revision));
        listing.complete();
        Ok(response)
    }

    /// Returns the revision of a linearizable read, at the pace of a herd.
    async fn current_revision(&self) -> Result<Revision, RpcError> {
        let span = KeySpan::of_prefix(&self.key);
        let read = self.api.read_revision(&self.caller, self.api.connection(), &span, false);
        let revision = self.poll.read(&self.api, self.max_stale(), pin!(read.err_into())).await?;
        pacing::wait_for_slice().await;
        Ok(revision)
    }
}

/// Returns the tag of a key that does not exist at `revision`.
fn absent_tag(revision: Revision) -> String {
    format!("0{}", stale::tag_suffix(revision))
}

fn too_large(limit: usize) -> RestError {
    RestError::bad(format!(
        "the folder does not fit in a page of {limit} keys and 4 MiB\nlist it, and then poll for \
         its changes with ?prefix&wait&since=REVISION&limit=1000, without a tag"
    ))
}

/// A request that waits for a change to its keys.
struct KeyPoll<'a> {
    request: &'a RestRequest,
    poll: ChangePoll,
    _permit: PollPermit<'a>,
    /// Counts the poll as a watch stream.
    _gauge: GaugeGuard,
}

impl KeyPoll<'_> {
    /// Returns the change, or `None` at the timeout. Fails as soon as the user may not read the keys.
    async fn next(&mut self, listing: &WatcherGuard) -> Result<Option<Rc<PolledChange>>, RpcError> {
        let RestRequest { api, caller, keys, poll, .. } = self.request;
        let authorize = || Ok(api.reauthorize_watch(caller.authenticated.as_ref(), keys)?);
        listing.set_live(true);
        let change = pin!(self.poll.next(api.polls(), authorize));
        let change = poll.wait(api, self.request.max_stale(), change).await;
        listing.set_live(false);
        change
    }
}
