//! The cluster as jobs and instances see it. The keys, the trials, their deadlines and the verdicts are
//! production code; replication and the queue of the lock are a model.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use callboard::{
    actors::store::trial_timers::TrialTimers,
    command::{
        Command, KeyRange, Proposal, ProposalId, TrialCommand, TrialOp, V2Command, V2Op, V2Write,
        V3Command, V3DeleteRange, V3Op, V3Put,
    },
    http::v3::{confirm, trials::describe_trial},
    service::watchers::{
        confirmation::Confirmation,
        named::{self, NamedRequest, Sighting},
    },
    storage::mvcc::State,
    types::{MemberId, Term, TrialId, UnixNanos},
};
use callboard_client::rpc::api::{
    callboardpb::{ConfirmRequest, TrialResponse},
    etcdserverpb::RangeRequest,
    mvccpb::KeyValue,
};
use callboard_common::named_watchers::{AbsenceKind, CONFIRM_TIME, RESPONSE_ABSENCE_MAX};
use callboard_ctl::{
    deployment::procedure::{Report, ReportQuery},
    instance::engine::{Attempt, KeyState, KeysVersion, Position, StoredAttempt, Turn},
};
use prost::Message;

/// The keys that all instances follow.
pub const KEYS: [&str; 3] = ["/app/a", "/app/b", "/app/c"];
/// The TTL of a key in the queue.
pub const QUEUE_TTL: Duration = Duration::from_secs(10);

/// The values of [`KEYS`].
pub type Values = [Option<Bytes>; 3];

/// A key in the queue of the lock.
struct Place {
    ticket: i64,
    expires: Duration,
}

/// The last `Confirm` call of a process.
struct Call {
    confirmation: Box<Confirmation>,
    revision: i64,
    instance: usize,
    created: Duration,
    started: Duration,
    closed: Option<Duration>,
}

pub struct Cluster {
    pub state: State,
    pub now: Duration,
    /// It has no quorum until then.
    pub down_until: Duration,
    /// The values with which programs fail their health checks for a while, and until when.
    pub failing: Option<(Values, Duration)>,
    /// Instances cannot read the revisions before this one.
    pub compacted: i64,
    /// The writes of other clients: the index of the entry, the key and its value.
    pub plain_writes: Vec<(u64, usize, Option<Bytes>)>,
    term: Term,
    timers: TrialTimers,
    /// The revisions that have changed [`KEYS`], with the resulting values.
    changes: Vec<(i64, Values)>,
    queue: Vec<Place>,
    attempts: BTreeMap<String, StoredAttempt>,
    calls: BTreeMap<u64, Call>,
}

/// Converts between the server's and the client's type of one message.
fn transmit<T: Message + Default>(message: &impl Message) -> T {
    T::decode(&message.encode_to_vec()[..]).expect("both types have one definition")
}

impl Cluster {
    pub fn new() -> Cluster {
        let mut cluster = Cluster {
            state: State::new(Vec::new()),
            now: Duration::ZERO,
            down_until: Duration::ZERO,
            failing: None,
            compacted: 0,
            plain_writes: Vec::new(),
            term: Term(1),
            timers: TrialTimers::default(),
            changes: Vec::new(),
            queue: Vec::new(),
            attempts: BTreeMap::new(),
            calls: BTreeMap::new(),
        };
        cluster.apply(Command::RaiseClusterVersionV0_11);
        for key in &KEYS[..2] {
            cluster.put(key, "good-0".into());
        }
        cluster
    }

    pub fn is_up(&self) -> bool {
        self.now >= self.down_until
    }

    pub fn revision(&self) -> i64 {
        self.state.revision.0 as i64
    }

    /// Advances the clock by one tick. A new leader starts all deadlines again.
    pub fn tick(&mut self, now: Duration) {
        let was_up = self.is_up();
        self.now = now;
        if !self.is_up() {
            self.term = Term(self.term.0 + u64::from(was_up));
            self.queue.iter_mut().for_each(|place| place.expires = now + QUEUE_TTL);
            return;
        }
        for command in self.timers.tick(self.term, &self.state) {
            self.apply(command);
        }
        self.queue.retain(|place| now < place.expires);
    }

    fn apply(&mut self, command: Command) {
        let (index, time) = (self.state.applied_index.next(), self.now.as_nanos() as u64);
        let proposal =
            Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(time), command };
        for record in self.state.apply(index, self.term, Some(&proposal)).records {
            if record.changes.iter().any(|change| change.key().starts_with(b"/app/")) {
                self.changes.push((record.revision.0 as i64, self.values()));
            }
        }
    }

    /// Writes a key. Returns the new revision.
    pub fn put(&mut self, key: &'static str, value: Bytes) -> i64 {
        let op = V3Op::Put(V3Put { key: key.into(), value, ..V3Put::default() });
        self.apply(Command::V3(V3Command { caller: None, op }));
        self.revision()
    }

    /// Writes or deletes a key, as a client that knows nothing of deployments.
    pub fn write_plainly(&mut self, key: usize, value: Option<Bytes>) {
        if let Some(value) = value.clone() {
            self.put(KEYS[key], value);
        } else {
            let delete = V3DeleteRange { keys: KeyRange::one(KEYS[key]), prev_kv: false };
            self.apply(Command::V3(V3Command { caller: None, op: V3Op::DeleteRange(delete) }));
        }
        self.plain_writes.push((self.state.applied_index.0, key, value));
    }

    /// Refreshes a key through v2, if it exists. The TTL outlasts the run.
    pub fn refresh(&mut self, key: usize) {
        let op = V2Op::Update(V2Write { ttl: Some(86_400), refresh: true, ..V2Write::default() });
        self.apply(Command::V2(V2Command { path: KEYS[key].into(), op, caller: None }));
    }

    pub fn trial(&mut self, id: TrialId, op: TrialOp) -> TrialResponse {
        self.apply(Command::Trial(TrialCommand { caller: None, id, op }));
        transmit(&describe_trial(self.state.trials().status(id).as_ref()))
    }

    pub fn values(&self) -> Values {
        KEYS.map(|key| Some(Bytes::copy_from_slice(self.state.key(key.as_bytes())?.value())))
    }

    pub fn mod_revision(&self, key: &str) -> i64 {
        self.state.key(key.as_bytes()).map_or(0, |key| key.mod_revision.0 as i64)
    }

    /// Returns the last revision up to `revision` that has changed [`KEYS`].
    pub fn last_change(&self, revision: i64) -> i64 {
        self.changes.iter().map(|(at, _)| *at).rfind(|at| *at <= revision).unwrap_or(0)
    }

    /// Returns the revisions after `revision` that have changed [`KEYS`].
    pub fn changes_after(&self, revision: i64) -> impl Iterator<Item = i64> {
        let first = self.changes.partition_point(|(at, _)| *at <= revision);
        self.changes[first..].iter().map(|(at, _)| *at)
    }

    pub fn values_at(&self, revision: i64) -> Values {
        let change = self.changes.iter().rfind(|(at, _)| *at <= revision);
        change.map_or_default(|(_, values)| values.clone())
    }

    pub fn read(&self) -> KeyState<Values> {
        let existing = KEYS.iter().map(|key| self.mod_revision(key)).filter(|it| *it > 0);
        let keys: Vec<_> =
            existing.map(|mod_revision| KeyValue { mod_revision, ..<_>::default() }).collect();
        let range =
            RangeRequest { key: "/app/".into(), range_end: "/app0".into(), ..<_>::default() };
        KeyState {
            revision: self.revision(),
            version: KeysVersion::of(&keys),
            ranges: vec![range],
            content: Ok(self.values()),
        }
    }

    /// Adds a key to the queue. Returns its ticket.
    pub fn join(&mut self) -> i64 {
        let ticket = self.put("/lock/queue", Bytes::new());
        self.queue.push(Place { ticket, expires: self.now + QUEUE_TTL });
        ticket
    }

    pub fn leave(&mut self, ticket: i64) {
        self.queue.retain(|place| place.ticket != ticket);
    }

    /// Renews the lease of a key in the queue. Returns whether it still exists.
    pub fn renew(&mut self, ticket: i64) -> bool {
        let place = self.queue.iter_mut().find(|place| place.ticket == ticket);
        place.map(|place| place.expires = self.now + QUEUE_TTL).is_some()
    }

    /// Returns the position of a key that is in the queue.
    pub fn position(&self, ticket: i64, holders_max: usize) -> Position {
        let tickets = self.queue.iter().map(|place| place.ticket);
        let tickets_ahead: Vec<_> = tickets.filter(|ahead| *ahead < ticket).collect();
        if tickets_ahead.len() >= holders_max {
            return Position::Waiting(String::new());
        }
        let (attempts, revision) = (self.attempts(), self.revision());
        Position::Holding(Turn { ticket, tickets_ahead, attempts, revision })
    }

    pub fn attempts(&self) -> Vec<StoredAttempt> {
        self.attempts.values().cloned().collect()
    }

    /// Stores or deletes an instance's attempt. Returns false if its ticket is gone.
    pub fn record(&mut self, name: &str, attempt: Option<Attempt>) -> bool {
        let Some(attempt) = attempt else {
            self.attempts.remove(name);
            return true;
        };
        if !attempt.is_rejected && !self.queue.iter().any(|place| place.ticket == attempt.ticket) {
            return false;
        }
        let (key, mod_revision) = (name.to_owned().into(), self.put("/lock/tried", Bytes::new()));
        self.attempts.insert(name.to_owned(), StoredAttempt { key, mod_revision, attempt });
        true
    }

    pub fn remove(&mut self, ended: &[StoredAttempt]) {
        self.attempts.retain(|_, stored| !ended.contains(stored));
    }

    /// Handles a `Confirm` call.
    pub fn confirm(&mut self, instance: usize, request: &ConfirmRequest) {
        let parsed = confirm::parse(transmit(request)).expect("the report is valid");
        let (confirmation, revision, now) = (parsed.0.unwrap(), request.revision, self.now);
        let created = self.calls.get(&request.process).map_or(now, |call| call.created);
        let closed = confirmation.exit().map(|_| now);
        let call = Call { confirmation, revision, instance, created, started: now, closed };
        self.calls.insert(request.process, call);
    }

    /// Notices that a process has closed its connection.
    pub fn close(&mut self, process: u64) {
        let call = self.calls.get_mut(&process).filter(|it| self.now < it.started + CONFIRM_TIME);
        if let Some(call) = call {
            call.closed.get_or_insert(self.now);
        }
    }

    /// Returns the named part of `/watchers`, about a change or the current state.
    pub fn report(&self, query: Option<ReportQuery>) -> Report {
        let changed = self.last_change(query.map_or(i64::MAX, |query| query.revision));
        let is_affected = query.and_then(|it| it.changed_after).map(|after| changed > after);
        let waited = query.map_or(Duration::ZERO, |query| query.waited + Duration::from_millis(1));
        let judge = |call: &Call| {
            let responded = (AbsenceKind::BetweenPolls, call.started + CONFIRM_TIME);
            let (kind, at) = call.closed.map_or(responded, |at| (AbsenceKind::Closed, at));
            let ago = self.now.checked_sub(at);
            let sighting = Sighting {
                confirmation: &call.confirmation,
                user: "",
                identity_hash: call.instance as u64,
                origin: None,
                polls: None,
                is_name_shared: false,
                applied: None,
                started: self.now.saturating_sub(call.started),
                created: self.now.saturating_sub(call.created),
                present_since: self.now.saturating_sub(call.started),
                earlier_presence: None,
                ended: ago.map(|ago| (kind, ago)),
            };
            let mut request = NamedRequest::new(sighting, call.revision >= changed, is_affected);
            if !waited.is_zero() && ago.is_some_and(|ago| ago >= waited) {
                request.discount_if_absent();
            }
            ago.is_none_or(|ago| ago < RESPONSE_ABSENCE_MAX).then_some(request)
        };
        let named = named::combine(self.calls.values().filter_map(judge), usize::MAX, waited);
        Report { revision: self.revision(), named, unavailable: Vec::new() }
    }
}
