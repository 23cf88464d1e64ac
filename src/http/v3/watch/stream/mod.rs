//! A single watch stream: handles its requests, catches up new and overflowed watches from history,
//! and sends events from Store to the other watches.
//!
//! It buffers nothing itself: memory is bounded by its channel from Store and by the response sink.

mod access;
mod catch_up;
mod large;
mod live;

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use callboard_common::error_messages;
use smallvec::SmallVec;
use tokio::time::Instant;

use self::live::WatchGroup;
use super::{
    external_events::{ExternalEvent, ExternalEvents},
    history::HistoryChunk,
    initial_keys::InitialKeys,
    queue::ResponseSender,
    responses,
    watcher::{EventFilter, Watch, requested_keys},
};
use crate::{
    actors::store::{
        RequestProgress,
        watch_channel::{Demand, WatchChannel, WatchMessage, WatchReceiver},
    },
    http::v3::{
        RequestStream, RpcHandlers,
        error::{Code, RpcError},
        pb::etcdserverpb::{
            ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
            watch_request::RequestUnion,
        },
    },
    metrics::GaugeGuard,
    service::{
        ApiContext,
        caller::RequestContext,
        limits::{Limiter, Permit},
        watchers::table::{Interest, Selection},
    },
    storage::mvcc::State,
    types::Revision,
};

/// Maximum number of watches on one stream.
const WATCHES_MAX: usize = 100_000;
/// Maximum total size of these watches' keys and range ends, in bytes.
const KEY_BYTES_MAX: usize = 64 << 20;
/// Number of bytes by which a response may exceed `--max-request-bytes`, as in etcd.
const OVERHEAD_BYTES: usize = 512 << 10;

const DUPLICATE_ID: RpcError =
    RpcError::new(Code::Unknown, "mvcc: duplicate watch ID provided on the WatchStream");
const EMPTY_RANGE: RpcError = RpcError::new(Code::Unknown, error_messages::EMPTY_WATCH_RANGE);

/// The state of one Watch RPC.
///
/// A watch has two identifiers: `watch_id` is visible to the client, and the tag identifies it in
/// `watches` and in messages from Store. Tags are never reused, so a late message cannot reach a
/// newer watch with the same ID.
pub struct WatchStream {
    rpcs: RpcHandlers,
    caller: RequestContext,
    sender: ResponseSender,
    channel: Arc<WatchChannel>,
    receiver: WatchReceiver,
    /// Watches by tag.
    // Boxed: the map allocates room for eleven values at a time, and most streams have fewer.
    watches: BTreeMap<u64, Box<Watch>>,
    /// Live watches that receive identical events, if the last revision went to more than one.
    group: Option<WatchGroup>,
    /// Tags by watch ID.
    tags: BTreeMap<i64, u64>,
    next_tag: u64,
    next_id: i64,
    key_bytes: usize,
    /// The auth revision at which the watches were last authorized.
    auth_revision: u64,
    /// Why a create request was denied. It ends the stream if the client half-closes it while it
    /// has no watch.
    denial: Option<RpcError>,
    /// Tags of the watches that are not yet subscribed. They read history in round-robin order.
    catching_up: VecDeque<u64>,
    /// The most recently read history chunk, for reuse by watches with the same keys.
    chunk: Option<HistoryChunk>,
    /// Whether a watch in `catching_up` may take a step before the task yields.
    may_catch_up: bool,
    /// The size of the events that such steps have sent since the task last yielded.
    bytes_since_yield: usize,
    /// Whether `poll_next` polls the external events before the channel. Alternates so that neither
    /// starves.
    external_first: bool,
    progress: ProgressNotifier,
}

/// What a stream handles next.
enum Next {
    Message(WatchMessage),
    External(ExternalEvent),
    /// One step of the first watch in `catching_up`.
    CatchUp,
}

/// State for progress responses, which report that a client has all events up to a revision.
///
/// Store confirms progress by sending a `WatchMessage::Progress` on the channel, after all events
/// up to its revision. A confirmation is valid only if no watch has subscribed since it was
/// requested.
#[derive(Default)]
struct ProgressNotifier {
    /// The client sent a `WatchProgressRequest`.
    is_requested: bool,
    /// The timer for watches with `progress_notify` has fired.
    is_due: bool,
    /// The value of `subscriptions` when a confirmation was requested from Store.
    requested_at: Option<u64>,
    /// Number of subscriptions this stream has made so far.
    subscriptions: u64,
    /// Number of watches with `progress_notify`.
    notify_count: usize,
}

impl WatchStream {
    /// Creates a stream without watches.
    pub fn new(rpcs: RpcHandlers, caller: RequestContext, sender: ResponseSender) -> WatchStream {
        let api = &rpcs.api;
        let pending = api.monitoring.metrics.pending_events.clone();
        let (channel, receiver) = api.limits.watch_mailbox.channel(Demand::All, pending);
        WatchStream {
            rpcs,
            caller,
            sender,
            channel,
            receiver,
            watches: BTreeMap::new(),
            group: None,
            tags: BTreeMap::new(),
            next_tag: 0,
            next_id: 0,
            key_bytes: 0,
            auth_revision: 0,
            denial: None,
            catching_up: VecDeque::new(),
            chunk: None,
            may_catch_up: false,
            bytes_since_yield: 0,
            external_first: true,
            progress: ProgressNotifier::default(),
        }
    }

    /// Runs until an error ends the stream, and returns that error. The future is dropped when the
    /// client disconnects.
    pub async fn run(mut self, requests: RequestStream<WatchRequest>) -> RpcError {
        let _gauge = GaugeGuard::new(&self.rpcs.api.monitoring.metrics.watch_streams);
        let mut external = ExternalEvents::new(&self.rpcs.api, requests);
        let Err(error) = self.serve(&mut external).await;
        error
    }

    async fn serve(&mut self, external: &mut ExternalEvents) -> Result<!, RpcError> {
        loop {
            self.reauthorize_all().await?;
            self.sender.wait_for_room().await;
            self.request_progress();
            let next = poll_fn(|cx| self.poll_next(external, cx)).await;
            if !matches!(next, Next::Message(WatchMessage::Record { .. })) {
                self.dissolve_group();
            }
            let started = Instant::now();
            let seconds = || started.elapsed().as_secs_f64();
            match next {
                Next::Message(WatchMessage::Record { tags, record }) => {
                    self.record(&tags, &record).await?;
                    let (durations, seconds) =
                        (&self.api().monitoring.metrics.rpc_durations, seconds());
                    durations.watch_events.observe(seconds);
                    durations.watch_event.observe(seconds / tags.len().max(1) as f64);
                }
                Next::Message(WatchMessage::Progress(revision)) => {
                    self.progress_confirmed(revision).await?;
                    self.api().monitoring.metrics.rpc_durations.watch_progress.observe(seconds());
                }
                Next::Message(WatchMessage::Recheck) => self.restart_overflowed(),
                Next::External(ExternalEvent::Request(request)) => {
                    self.request(request?).await?;
                    self.api().monitoring.metrics.rpc_durations.watch_control.observe(seconds());
                }
                Next::External(ExternalEvent::RequestsEnded) => {
                    if let Some(denial) = self.denial.take().filter(|_| self.watches.is_empty()) {
                        return Err(denial);
                    }
                }
                Next::External(ExternalEvent::Tick) => self.progress.is_due = true,
                Next::External(ExternalEvent::Interrupted(error)) => return Err(error.into()),
                Next::CatchUp => {
                    if let Some(tag) = self.catching_up.pop_front() {
                        self.catch_up(tag).await?;
                    }
                    if self.catching_up.is_empty() {
                        self.chunk = None; // it can be large, and no watch can use it any more
                    }
                }
            }
        }
    }

    /// Picks what to handle next. Catch-up, external events and Store messages all make progress,
    /// however busy the others are.
    fn poll_next(&mut self, external: &mut ExternalEvents, cx: &Context<'_>) -> Poll<Next> {
        if std::mem::take(&mut self.may_catch_up) && !self.catching_up.is_empty() {
            return Poll::Ready(Next::CatchUp);
        }
        (self.may_catch_up, self.bytes_since_yield) = (true, 0);
        let (external_first, wants_ticks) = (self.external_first, self.progress.notify_count > 0);
        let mut poll_external = || external.poll(cx, wants_ticks).map(Next::External);
        if external_first && let Poll::Ready(next) = poll_external() {
            self.external_first = false;
            return Poll::Ready(next);
        }
        if let Poll::Ready(message) = self.receiver.poll(cx) {
            self.external_first = true;
            return Poll::Ready(Next::Message(message));
        }
        if !external_first && let Poll::Ready(next) = poll_external() {
            return Poll::Ready(next);
        }
        if !self.catching_up.is_empty() {
            cx.waker().wake_by_ref(); // continue after other tasks have run
        }
        Poll::Pending
    }

    fn api(&self) -> &Arc<ApiContext> {
        &self.rpcs.api
    }

    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        self.rpcs.header(revision)
    }

    fn state(&self) -> Arc<State> {
        self.api().published.state.load_full()
    }

    /// The size above which a response is fragmented, for watches that accept fragments. A single
    /// event is never split.
    fn response_bytes_max(&self) -> usize {
        self.api().settings.max_request_bytes + OVERHEAD_BYTES
    }

    async fn send(&self, response: WatchResponse) -> Result<(), RpcError> {
        self.sender.send(&response).await
    }

    async fn request(&mut self, request: WatchRequest) -> Result<(), RpcError> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(&request).await,
            Some(RequestUnion::CancelRequest(request)) => {
                let Some(&tag) = self.tags.get(&request.watch_id) else { return Ok(()) };
                if let Some(watch) = self.watches.get_mut(&tag) {
                    watch.listing.complete();
                }
                self.remove(tag);
                let header = self.rpcs.header_now();
                self.send(responses::canceled(header, request.watch_id)).await
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                self.progress.is_requested = !self.watches.is_empty();
                Ok(())
            }
            None => Ok(()), // a request type from a newer client
        }
    }

    async fn create(&mut self, request: &WatchCreateRequest) -> Result<(), RpcError> {
        let keys = requested_keys(request);
        let user = match self.authorize_create(&keys).await {
            Ok(user) => user,
            Err(error) => return self.deny_create(request, error).await,
        };
        let state = self.state();
        let header = self.header(state.revision);
        let (watch_id, permit) = match self.check_create(request, &keys) {
            Ok(accepted) => accepted,
            Err(error) => {
                return self.sender.send_canceled(responses::rejected(header), &error).await;
            }
        };
        let mut start = Revision(request.start_revision.unsigned_abs());
        self.send(responses::created(header, watch_id)).await?;
        let (mut next, mut initial) =
            (if start.0 == 0 { state.revision.next() } else { start }, None);
        if request.send_initial {
            start = next.min(state.revision);
            if start < state.compacted {
                return self.send(self.compacted(watch_id, &state)).await;
            }
            initial = Some(InitialKeys::new(&state, &keys, start)?);
            next = start.next();
        }
        let metrics = &self.api().monitoring.metrics;
        let filter = EventFilter::from_request(request);
        let interest = Interest {
            api: self.caller.api,
            is_long_poll: false,
            ranges: SmallVec::from([keys.clone()]),
            selection: Selection::Events { puts: !filter.no_put, deletions: !filter.no_delete },
        };
        let after = Revision(if initial.is_some() { 0 } else { next.0 - 1 });
        let watch = Watch {
            watch_id,
            filter,
            listing: self.api().monitoring.watchers.register(interest, None, after),
            fragment: request.fragment,
            chunk_bytes: self.sender.chunk_bytes(),
            progress_notify: request.progress_notify,
            is_idle: true,
            start,
            next,
            initial,
            subscription: None,
            slow_gauge: (next <= state.revision).then(|| GaugeGuard::new(&metrics.slow_watchers)),
            user,
            _gauge: GaugeGuard::new(&metrics.watchers),
            _permit: permit,
            keys,
        };
        self.key_bytes += key_bytes(&watch);
        self.progress.notify_count += usize::from(watch.progress_notify);
        let tag = self.next_tag;
        self.next_tag += 1;
        self.tags.insert(watch_id, tag);
        self.watches.insert(tag, Box::new(watch));
        self.catching_up.push_back(tag);
        Ok(())
    }

    /// Validates a create request and allocates the watch ID. Returns the ID and the connection's
    /// permit for the watch, or the rejection reason to send to the client.
    fn check_create(
        &mut self,
        request: &WatchCreateRequest,
        keys: &crate::command::KeyRange,
    ) -> Result<(i64, Option<Permit>), RpcError> {
        if request.start_revision < 0 {
            return Err(RpcError::Compacted);
        }
        if keys.bounds().is_none() {
            return Err(EMPTY_RANGE);
        }
        let bytes = self.key_bytes.saturating_add(keys.key.len() + keys.range_end.len());
        let api = &self.rpcs.api;
        let open = usize::try_from(api.monitoring.metrics.watchers.get()).unwrap_or(0);
        let has_memory = open < api.published.memory.clients_max();
        if self.watches.len() >= WATCHES_MAX || bytes > KEY_BYTES_MAX || !has_memory {
            return Err(RpcError::TooManyRequests);
        }
        let permit = self.caller.watches.as_ref().map(Limiter::acquire).transpose();
        let permit = permit.map_err(|_| RpcError::TooManyRequests)?;
        if request.watch_id != 0 {
            let taken = self.tags.contains_key(&request.watch_id);
            return if taken { Err(DUPLICATE_ID) } else { Ok((request.watch_id, permit)) };
        }
        while self.tags.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok((self.next_id - 1, permit))
    }

    fn remove(&mut self, tag: u64) {
        let Some(watch) = self.watches.remove(&tag) else { return };
        self.tags.remove(&watch.watch_id);
        self.key_bytes -= key_bytes(&watch);
        self.progress.notify_count -= usize::from(watch.progress_notify);
    }

    fn compacted(&self, watch_id: i64, state: &State) -> WatchResponse {
        responses::compacted(self.header(Revision(0)), watch_id, state.oldest_watchable().0 as i64)
    }

    /// Restarts catch-up from history for watches whose subscriptions Store ended because the
    /// channel was full.
    fn restart_overflowed(&mut self) {
        let overflow = self.receiver.take_missed();
        if overflow.mark {
            self.progress.requested_at = None;
        }
        for tag in overflow.watches {
            let Some(watch) = self.watches.get_mut(&tag) else { continue };
            if let Some(subscription) = watch.subscription.take() {
                subscription.ended();
            }
            watch.listing.set_live(false);
            watch.slow_gauge =
                Some(GaugeGuard::new(&self.rpcs.api.monitoring.metrics.slow_watchers));
            self.catching_up.push_back(tag);
        }
    }

    /// Requests a progress confirmation from Store, if one is needed and none is in flight.
    fn request_progress(&mut self) {
        let ProgressNotifier { is_requested, is_due, requested_at, subscriptions, .. } =
            &mut self.progress;
        // A client's request waits until all watches are live.
        let is_needed = *is_due || (*is_requested && self.catching_up.is_empty());
        if is_needed && requested_at.is_none() && self.receiver.has_room() {
            *requested_at = Some(*subscriptions);
            self.rpcs
                .api
                .store
                .request_progress
                .do_send(RequestProgress(Arc::clone(&self.channel)));
        }
    }

    /// Handles Store's confirmation that the live watches have received all events up to
    /// `revision`.
    async fn progress_confirmed(&mut self, revision: Revision) -> Result<(), RpcError> {
        self.restart_overflowed();
        if self.progress.requested_at.take() != Some(self.progress.subscriptions) {
            return Ok(()); // a new watch may still have events pending; request again
        }
        if self.progress.is_requested && self.catching_up.is_empty() {
            self.progress.is_requested = false;
            // As in etcd, the request gets no response if a watch starts at a later revision.
            let have_begun = self.watches.values().all(|watch| watch.has_begun(revision));
            if !self.watches.is_empty() && have_begun {
                let response = responses::progress(self.header(revision), responses::NO_WATCH);
                self.send(response).await?;
            }
        }
        if self.progress.is_due {
            self.progress.is_due = false;
            let mut idle = Vec::new();
            for watch in self.watches.values_mut() {
                let is_live = watch.subscription.is_some() && watch.has_begun(revision);
                if watch.progress_notify && is_live && watch.is_idle {
                    idle.push(watch.watch_id);
                }
                watch.is_idle = true;
            }
            for watch_id in idle {
                self.send(responses::progress(self.header(revision), watch_id)).await?;
            }
        }
        Ok(())
    }
}

fn key_bytes(watch: &Watch) -> usize {
    watch.keys.key.len() + watch.keys.range_end.len()
}
