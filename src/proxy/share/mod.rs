//! Sends identical polls to a member as one request, and gives its response to all of their clients.
//!
//! **A request is shared only if it is sent after all of its clients have arrived.** The member then
//! checks their credentials, and makes its linearizable read, as late as it would for each of them. A
//! poll that joined a request in progress could get a response that predates it.
//!
//! A poll is therefore sent immediately, unless an identical request is unanswered. Otherwise it waits for
//! that answer, or for [`GATHER_TIME`], and leaves together with the polls that have arrived meanwhile.
//! Clients that are behind get their answers immediately, and so never wait for long.
//!
//! A v2 response begins before its event. Once it has begun, it also takes over the clients of an
//! earlier request that waits at the same position, so that the member holds at most two.

mod buffer;
mod task;
mod v2_poll;

use std::{
    collections::BTreeMap,
    rc::Rc,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use actix_http::{ResponseHead, StatusCode, body::BodySize};
use bytes::Bytes;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use self::{
    task::SharedTask,
    v2_poll::{Event, Position, V2Poll},
};
use super::{
    Proxy, Worker,
    body::{self, ProxyBody, ProxyResponse},
    forward::{ForwardError, forward},
    lock,
    request::UpstreamRequest,
    upstream::{UpstreamBody, UpstreamResponse},
    waiting::Waiting,
};
use crate::metrics::GaugeGuard;

/// How long a poll waits for identical ones.
const GATHER_TIME: Duration = Duration::from_millis(50);
/// The number of identical v2 polls that may wait in separate requests. A single client has two
/// for a moment when it gives up on one, and its member can follow it only while it does not share.
const SEPARATE_V2_POLLS_MAX: usize = 2;

/// The groups of identical polls, by [`UpstreamRequest::poll_key`].
#[derive(Default)]
pub struct SharedPolls(Mutex<BTreeMap<Bytes, Weak<Group>>>);

/// The requests for identical polls. It exists as long as any of them.
struct Group {
    proxy: Arc<Proxy>,
    key: Bytes,
    state: Mutex<GroupState>,
    /// Notified when a request has been answered.
    answered: Notify,
}

#[derive(Default)]
struct GroupState {
    unanswered: usize,
    /// The request that has yet to be sent, and the number of clients that have joined it.
    next: Option<(Weak<SharedTask<Outcome>>, Arc<AtomicUsize>)>,
    /// The latest v2 requests that wait for their events.
    parked: Vec<(Position, Weak<SharedTask<Event>>)>,
}

/// The result of a request, for each of its clients.
enum Outcome {
    Whole(ResponseHead, Bytes),
    /// A v2 response has begun.
    Begun(ResponseHead, Arc<SharedTask<Event>>),
    Failed(ForwardError),
    /// The response could not be kept, so each client must send its own request.
    Unshared,
}

/// Returns whether [`send`] accepts the request.
pub fn is_shareable(proxy: &Proxy, request: &UpstreamRequest) -> bool {
    request.body.is_empty()
        && match request.waiting {
            Waiting::Positioned { is_named, .. } => {
                !is_named && proxy.director.knows_shared_polls()
            }
            Waiting::V2 { .. } => true,
            Waiting::No | Waiting::Stream | Waiting::NextChange => false,
        }
}

/// Sends a poll, together with identical ones.
pub async fn send(
    worker: &Rc<Worker>,
    request: &UpstreamRequest,
) -> Result<ProxyResponse, ForwardError> {
    let shared = Group::of(&worker.proxy, request.poll_key()).join(worker, request);
    worker.proxy.metrics.shared_clients.inc();
    match shared.result().await {
        Outcome::Whole(head, bytes) => Ok(body::from_shared(head, ProxyBody::whole(bytes.clone()))),
        Outcome::Begun(head, event) => {
            let (event, worker) = (Arc::clone(event), Rc::clone(worker));
            let body = ProxyBody::deferred(async move { event.result().await.body(&worker).await });
            Ok(body::from_shared(head, body))
        }
        Outcome::Failed(error) => Err(*error),
        Outcome::Unshared => Box::pin(forward(worker, request, request.poll_affinity()))
            .await
            .map(body::from_upstream),
    }
}

impl Group {
    fn of(proxy: &Arc<Proxy>, key: Bytes) -> Arc<Group> {
        let mut groups = lock(&proxy.shared_polls.0);
        groups.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let (proxy, state, answered) = (Arc::clone(proxy), Mutex::default(), Notify::new());
            let group = Arc::new(Group { proxy, key: key.clone(), state, answered });
            groups.insert(key, Arc::downgrade(&group));
            group
        })
    }

    /// Adds a client to the request that has yet to be sent.
    fn join(
        self: &Arc<Self>,
        worker: &Rc<Worker>,
        request: &UpstreamRequest,
    ) -> Arc<SharedTask<Outcome>> {
        let mut state = lock(&self.state);
        if let Some((next, clients)) = &state.next
            && let Some(next) = next.upgrade()
        {
            clients.fetch_add(1, Relaxed);
            return next;
        }
        let (clients, deadline) = (Arc::new(AtomicUsize::new(1)), Instant::now() + GATHER_TIME);
        let work = Arc::clone(self).run(
            Rc::clone(worker),
            request.clone(),
            Arc::clone(&clients),
            deadline,
        );
        let next = SharedTask::spawn(work);
        state.next = Some((Arc::downgrade(&next), clients));
        next
    }

    /// Gathers clients until `deadline` at the latest, and then sends their request.
    async fn run(
        self: Arc<Self>,
        worker: Rc<Worker>,
        request: UpstreamRequest,
        clients: Arc<AtomicUsize>,
        deadline: Instant,
    ) -> Outcome {
        {
            let answered = self.answered.notified();
            if lock(&self.state).unanswered > 0 {
                _ = timeout_at(deadline, answered).await;
            }
        }
        let (unanswered, is_shared) = self.depart(&clients);
        // The poll of a single client stays its own, so that its member can follow that client.
        let request = if is_shared { request.for_several_clients() } else { request };
        let gauge = GaugeGuard::new(&worker.proxy.metrics.shared_watches);
        let result = forward(&worker, &request, request.poll_affinity()).await;
        let is_v2 = matches!(request.waiting, Waiting::V2 { .. });
        let (head, body) = match result {
            Ok(UpstreamResponse { head, body }) if is_v2 && is_waiting(&head, &body) => {
                (head, body)
            }
            Ok(UpstreamResponse { head, body }) => {
                unanswered.answer();
                let bytes = buffer::read(body, &worker.proxy.memory).await;
                return bytes.map_or(Outcome::Unshared, |bytes| Outcome::Whole(head, bytes));
            }
            Err(error) => {
                unanswered.answer();
                return Outcome::Failed(error);
            }
        };
        let Some(poll) = V2Poll::new(&request, &head) else { return Outcome::Unshared };
        // A poll without `waitIndex` would miss the events while it waits, so the head is its answer.
        let unanswered = if matches!(request.waiting, Waiting::V2 { wait_index: 0, .. }) {
            unanswered.answer();
            None
        } else {
            Some(unanswered)
        };
        let (position, group) = (poll.position, Arc::clone(&self));
        let event = async move {
            let _held = (group, gauge);
            let event = poll.read_event(&worker, body).await;
            if let Some(unanswered) = unanswered {
                unanswered.answer();
            }
            event
        };
        Outcome::Begun(head, self.park(position, is_shared, event))
    }

    /// Closes a request to further clients. Also returns whether it may serve several.
    fn depart(self: &Arc<Self>, clients: &Arc<AtomicUsize>) -> (Unanswered, bool) {
        let mut state = lock(&self.state);
        state.next.take_if(|(_, of_next)| Arc::ptr_eq(of_next, clients));
        state.unanswered += 1;
        state.parked.retain(|(_, event)| event.upgrade().is_some_and(|it| !it.is_finished()));
        let is_shared = clients.load(Relaxed) > 1 || state.parked.len() >= SEPARATE_V2_POLLS_MAX;
        (Unanswered(Arc::clone(self)), is_shared)
    }

    /// Starts waiting for the event of a v2 request. One that `is_shared` replaces the previous
    /// request, if that has the same position.
    fn park(
        &self,
        position: Position,
        is_shared: bool,
        event: impl Future<Output = Event> + 'static,
    ) -> Arc<SharedTask<Event>> {
        let parked = &mut lock(&self.state).parked;
        let previous = parked.last().filter(|(other, _)| is_shared && *other == position);
        if let Some(previous) =
            previous.and_then(|(_, it)| it.upgrade()).filter(|it| !it.is_finished())
        {
            previous.replace(event);
            return previous;
        }
        if parked.len() >= SEPARATE_V2_POLLS_MAX {
            parked.remove(0);
        }
        let event = SharedTask::spawn(event);
        parked.push((position, Arc::downgrade(&event)));
        event
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let mut groups = lock(&self.proxy.shared_polls.0);
        // A new group may have taken the place already.
        if groups.get(&self.key).is_some_and(|group| group.strong_count() == 0) {
            groups.remove(&self.key);
        }
    }
}

/// Whether a v2 response has begun without its event.
fn is_waiting(head: &ResponseHead, body: &UpstreamBody) -> bool {
    head.status == StatusCode::OK
        && matches!(body, UpstreamBody::Arriving(body) if body.size == BodySize::Stream)
}

/// Counts a request as unanswered until it is dropped.
struct Unanswered(Arc<Group>);

impl Unanswered {
    /// Lets the polls that have gathered leave, although other requests may be unanswered.
    fn answer(self) {
        self.0.answered.notify_waiters();
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.unanswered -= 1;
        if state.unanswered == 0 {
            self.0.answered.notify_waiters();
        }
    }
}
