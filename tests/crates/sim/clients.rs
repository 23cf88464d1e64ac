//! Clients: each sends one operation at a time to some member, waits for the response up to a
//! timeout, and remembers it.

use std::mem;

use callboard::actors::mailbox::{MailboxError, ReplySender};
use callboard::actors::{lease_keeper::LeaseRequestError, proposal::ProposeError};
use callboard::command::{
    Command, CompareResult, CompareTarget, KeyRange, MemberChange, ProposalId, V3Command,
    V3Compare, V3Op, V3Txn,
};
use callboard::storage::v3::{self, V3Applied, V3Error};
use callboard::storage::{apply::Applied, mvcc::State};
use callboard::types::{Index, LeaseId};
use callboard::wire::{LeaseRequest, LeaseState};

use super::client_operations::{Known, command};
use super::histories::is_denied;
use super::invariants::Invariant;
use super::invariants::reads::{self, Seen};
use super::settings::{MS, Planted, SECOND};
use super::users;
use super::world::{Event, World, id_of};

/// An operation of a client.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Set {
        value: String,
        ttl: Option<u64>,
    },
    Create {
        value: String,
    },
    Swap {
        previous: String,
        index: u64,
        value: String,
    },
    DeleteIf {
        previous: String,
    },
    Delete,
    Get,
    /// A serializable read.
    SerialGet,
    Post {
        value: String,
    },
    Members(MemberChange),
    /// A write through the v3 API.
    V3(V3Op),
    /// A command of the keyspace generator. Only the ledger checks its response.
    Generated(Command),
    Range {
        keys: KeyRange,
        /// 0 for the current one.
        revision: i64,
        serializable: bool,
    },
    KeepAlive(LeaseId),
    TimeToLive(LeaseId),
}

impl Kind {
    /// Returns whether it is a serializable read.
    fn is_serial(&self) -> bool {
        matches!(self, Kind::SerialGet | Kind::Range { serializable: true, .. })
    }
}

/// The response of a member.
#[derive(Debug)]
pub enum Response {
    Applied(Applied),
    Read {
        applied: Index,
        at_least: u64,
        seen: Result<Seen, V3Error>,
    },
    Leases(Result<Vec<LeaseState>, LeaseRequestError>),
    /// The process stopped before it responded.
    Stopped,
    Rejected(ProposeError),
    ReadFailed,
    NotSent,
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq)]
pub enum Ended {
    Applied(Applied),
    Read(Seen),
    Lease(LeaseState),
    /// It had no effect.
    Failed,
    Unknown,
}

/// An operation with its history.
#[derive(Clone, Debug)]
pub struct Op {
    /// `None` for the operator and for background renewals.
    pub client: Option<usize>,
    pub m: usize,
    pub life: u64,
    pub key: String,
    pub kind: Kind,
    pub began: u64,
    /// The highest index in any response before it began.
    pub floor: u64,
    /// The member that proposed it, and the proposal.
    pub proposal: Option<(usize, ProposalId)>,
    /// The index of its entry, or of the state that it read.
    pub index: Option<Index>,
    /// How often it was sent.
    attempts: u64,
    pub ended: Option<(u64, Ended)>,
}

/// The delay before a lease request is sent again.
const LEASE_RETRY: u64 = 50 * MS;

impl World {
    /// A client's next step.
    pub fn client(&mut self, c: usize) {
        if self.clients[c].busy || self.ending {
            return;
        }
        let generated = self.generated_command().map(|it| (String::new(), Kind::Generated(it)));
        let many = self.members.len() as u64;
        let client = &mut self.clients[c];
        if client.random.per_mille(200) {
            client.at = client.random.below(many) as usize;
        }
        let m = client.at % many as usize;
        let (key, kind) = generated.unwrap_or_else(|| client.next(c, &self.settings));
        client.busy = true;
        self.begin_op(Some(c), m, key, kind);
    }

    /// Renews each client's newest lease through a member, as a background keep-alive stream would.
    /// A frozen leader that has just resumed may have been replaced without knowing it.
    pub fn renew_leases(&mut self, m: usize) {
        if self.ending {
            return;
        }
        let newest = self.clients.iter().filter_map(|client| client.leases.last().copied());
        let granted = newest.filter(|&id| self.ledger.lease_terms.is_promised(id));
        for id in granted.collect::<Vec<_>>() {
            self.begin_op(None, m, String::new(), Kind::KeepAlive(id));
        }
    }

    /// Begins an operation. Returns its number.
    pub fn begin_op(&mut self, client: Option<usize>, m: usize, key: String, kind: Kind) -> usize {
        let op = self.ops.len();
        self.stats.operations += u64::from(client.is_some());
        let life = self.members[m].life;
        let (began, floor) = (self.now, self.acknowledged);
        let mut command = command(&key, &kind);
        if let Some(command) = &mut command {
            self.identify(m, client, command);
        }
        let is_serial = kind.is_serial();
        let is_of_leases = matches!(kind, Kind::KeepAlive(_) | Kind::TimeToLive(_));
        self.ops.push(Op {
            client,
            m,
            life,
            key,
            kind,
            began,
            floor,
            proposal: None,
            index: None,
            attempts: 0,
            ended: None,
        });
        self.trace.note(&[200, op as u64, m as u64]);
        if self.members[m].run.is_none() {
            self.after(MS, Event::Response { op, response: Response::NotSent });
            return op;
        }
        self.after(self.settings.client_timeout, Event::OpTimeout { op });
        match command {
            Some(command) => self.propose(m, op, command),
            None if is_of_leases => self.request_lease(op, 0),
            None if is_serial => {
                let delay = self.settings.scheduling_delay;
                self.after(delay, Event::ServeRead { m, life, op, index: 0 });
            }
            None if self.options.planted == Some(Planted::StaleRead) => {
                self.after(1, Event::ServeRead { m, life, op, index: 0 });
            }
            None => {
                let (caller, reply) = ReplySender::channel();
                self.tell_raft(m, |raft, outputs| raft.read_index(caller, outputs));
                self.on_reply(reply, self.settings.scheduling_delay, move |reply| match reply {
                    Ok(Ok(index)) => Event::ServeRead { m, life, op, index: index.0 },
                    Ok(Err(_)) => Event::Response { op, response: Response::ReadFailed },
                    Err(_) => Event::Response { op, response: Response::Stopped },
                });
            }
        }
        op
    }

    fn propose(&mut self, m: usize, op: usize, mut command: Command) {
        if self.options.planted == Some(Planted::ComparedAtPropose)
            && let Some(run) = &self.members[m].run
        {
            compare_early(&run.state(), &mut command);
        }
        let (caller, reply) = ReplySender::channel();
        self.tell_raft(m, move |raft, outputs| {
            let id = raft.propose(command, Some(caller), outputs);
            outputs.world.ops[op].proposal = Some((m, id));
        });
        let delay = 50 + self.now % 200;
        self.on_reply(reply, delay, move |reply| {
            let response = match reply {
                Ok(Ok(applied)) => Response::Applied(applied),
                Ok(Err(error)) => Response::Rejected(error),
                Err(MailboxError::Stopped | MailboxError::Full) => Response::Stopped,
            };
            Event::Response { op, response }
        });
    }

    /// Sends a lease request to LeaseKeeper. It is sent again after some time, because messages
    /// between members may be lost.
    pub fn request_lease(&mut self, op: usize, attempt: u64) {
        let Op { m, life, ended: None, attempts, .. } = self.ops[op] else { return };
        if attempts != attempt {
            return; // it was sent again already
        }
        self.ops[op].attempts += 1;
        let request = match self.ops[op].kind {
            Kind::KeepAlive(id) => LeaseRequest::Renew(id),
            Kind::TimeToLive(id) => LeaseRequest::TimeToLive(id),
            _ => return,
        };
        if self.members[m].life != life || self.members[m].run.is_none() {
            return self.responded(op, Response::Stopped);
        }
        let (caller, reply) = ReplySender::channel();
        self.ask_lease_keeper(m, request, caller);
        self.on_reply(reply, MS, move |reply| {
            let response = reply.map_or(Response::Stopped, Response::Leases);
            Event::Response { op, response }
        });
        self.after(self.settings.election() / 2, Event::RequestLease { op, attempt: attempt + 1 });
    }

    /// Reads the published state of a member.
    pub fn serve_read(&mut self, m: usize, op: usize, at_least: u64) {
        let Some(run) = &self.members[m].run else { return };
        let state = run.state();
        let applied = state.applied_index;
        let Op { key, kind, client, .. } = &self.ops[op];
        let (keys, revision, seen) = match kind {
            Kind::Range { keys, revision, .. } => {
                (keys.clone(), *revision, reads::range(&state, keys, *revision))
            }
            _ => (KeyRange::one(key.clone()), 0, Ok(reads::key(&state, key))),
        };
        let result = reads::is_past(&self.ledger, &keys, revision, applied, &seen);
        let seen = seen.and_then(|seen| {
            let may_read = users::may_read(&state, *client, &keys);
            if may_read { Ok(seen) } else { Err(V3Error::PermissionDenied) }
        });
        self.check(result);
        let response = Response::Read { applied, at_least, seen };
        self.after(50 + self.now % 200, Event::Response { op, response });
    }

    pub fn op_timed_out(&mut self, op: usize) {
        if self.ops[op].ended.is_none() {
            self.ended(op, Ended::Unknown);
        }
    }

    /// Checks the response to a proposal, even if it comes too late.
    fn check_response(&mut self, op: usize, response: &Response) {
        let Some((m, id)) = self.ops[op].proposal else { return };
        let result = match response {
            Response::Applied(applied) => self.response_is_true(m, id, applied),
            Response::Rejected(ProposeError::TimedOut) => Ok(()),
            Response::Rejected(_) => self.ledger.reject(id_of(m), id),
            _ => Ok(()),
        };
        self.check(result);
    }

    pub fn responded(&mut self, number: usize, response: Response) {
        self.check_response(number, &response);
        if self.ops[number].ended.is_some() {
            return; // the client no longer waits
        }
        let op = &self.ops[number];
        let ended = match response {
            Response::Applied(applied) => {
                let (m, id) = op.proposal.expect("it was proposed");
                let index = self.ledger.outcomes.get(&(id_of(m), id)).map_or(0, |found| found.0.0);
                let floor = op.floor;
                self.ops[number].index = Some(Index(index));
                self.stats.acknowledged += 1;
                self.acknowledged = self.acknowledged.max(index);
                if index <= floor {
                    let what = format!(
                        "an operation that began after entry {floor} was acknowledged is entry {index}"
                    );
                    self.check(Err(Invariant::ResponsesAreCorrect.broken(what)));
                }
                Ended::Applied(applied)
            }
            Response::Read { applied, at_least, seen } => {
                self.stats.reads += 1;
                if op.kind.is_serial() {
                    self.serial_read(number, applied);
                } else {
                    let result = reads::is_fresh(op, applied, at_least);
                    self.check(result);
                    self.acknowledged = self.acknowledged.max(applied.0);
                }
                self.ops[number].index = Some(applied);
                seen.map_or(Ended::Failed, Ended::Read)
            }
            Response::Leases(Ok(standings)) => Ended::Lease(standings[0]),
            // There is no leader now.
            Response::Leases(Err(_)) => {
                let attempt = op.attempts;
                return self.after(LEASE_RETRY, Event::RequestLease { op: number, attempt });
            }
            Response::Rejected(ProposeError::TimedOut) | Response::Stopped => Ended::Unknown,
            Response::Rejected(_) | Response::ReadFailed | Response::NotSent => Ended::Failed,
        };
        self.ended(number, ended);
    }

    fn serial_read(&mut self, op: usize, applied: Index) {
        let Op { client: Some(c), m, life, .. } = self.ops[op] else { return };
        let before = self.clients[c].serial.insert((m, life), applied);
        if before.is_some_and(|before| before > applied) {
            let what = format!("a client sees member {} go back to entry {applied}", m + 1);
            self.check(Err(Invariant::ReadsAreFresh.broken(what)));
        }
    }

    fn ended(&mut self, number: usize, ended: Ended) {
        self.trace.note(&[201, number as u64]);
        self.stats.unknown += u64::from(ended == Ended::Unknown);
        self.stats.denied += u64::from(is_denied(&ended));
        let is_auth_change = matches!(self.ops[number].kind, Kind::V3(V3Op::Auth(_)));
        if let Ended::Applied(Applied::V3(V3Applied { result: Ok(_), .. })) = &ended {
            self.stats.auth_changes += u64::from(is_auth_change);
        }
        self.record_lease(number, &ended);
        self.remember(number, &ended);
        let failed = matches!(ended, Ended::Failed | Ended::Unknown);
        let op = &mut self.ops[number];
        op.ended = Some((self.now, ended));
        let Some(c) = op.client else {
            if !matches!(op.kind, Kind::KeepAlive(_)) {
                self.operated(number);
            }
            return;
        };
        let client = &mut self.clients[c];
        client.busy = false;
        let mut wait = client.random.below(self.settings.think);
        if failed {
            client.at += 1 + client.random.below(3) as usize;
            wait += client.random.below(SECOND / 5);
        }
        self.after(wait + 1, Event::Client { c });
    }

    /// Records until when a client may expect a lease to live.
    fn record_lease(&mut self, number: usize, ended: &Ended) {
        let op = &self.ops[number];
        let (requested, now) = (op.began, self.now);
        let drift = self.settings.drift_percent;
        let until = |seconds: u64| requested + seconds * SECOND * 100 / (100 + drift);
        let terms = &mut self.ledger.lease_terms;
        let result = match (&op.kind, ended) {
            (
                Kind::V3(V3Op::LeaseGrant { id, ttl }),
                Ended::Applied(Applied::V3(V3Applied { result: Ok(_), .. })),
            ) => terms.lives(*id, requested, until(*ttl)),
            (
                Kind::KeepAlive(id) | Kind::TimeToLive(id),
                Ended::Lease(LeaseState::Active { left, .. }),
            ) => {
                self.stats.kept_alive += u64::from(matches!(op.kind, Kind::KeepAlive(_)));
                terms.lives(*id, requested, until(*left))
            }
            (Kind::KeepAlive(id) | Kind::TimeToLive(id), Ended::Lease(LeaseState::NotFound)) => {
                terms.gone(*id, now)
            }
            _ => Ok(()),
        };
        self.check(result);
    }

    /// Updates what a client knows of keys, revisions and leases.
    fn remember(&mut self, number: usize, ended: &Ended) {
        let op = &self.ops[number];
        let Some(c) = op.client else { return };
        let client = &mut self.clients[c];
        match (&op.kind, ended) {
            (Kind::Get | Kind::SerialGet, Ended::Read(seen)) => {
                client.revision = client.revision.max(seen.revision.0);
                client.learn(&op.key, seen.keys.first());
            }
            (Kind::Range { keys, revision, .. }, Ended::Read(seen)) => {
                client.revision = client.revision.max(seen.revision.0);
                if *revision == 0 {
                    client.known.retain(|key, _| !keys.contains(key.as_bytes()));
                    for record in &seen.keys {
                        let key = String::from_utf8_lossy(record.key()).into_owned();
                        client.learn(&key, Some(record));
                    }
                }
            }
            (
                Kind::Set { value, .. } | Kind::Create { value } | Kind::Swap { value, .. },
                Ended::Applied(Applied::V2(Ok(_))),
            ) => {
                let known = Known { value: value.clone(), ..Known::default() };
                client.known.insert(op.key.clone(), known);
            }
            (Kind::V3(_), Ended::Applied(Applied::V3(applied))) => {
                client.revision = client.revision.max(applied.revision.0);
            }
            (Kind::KeepAlive(id), Ended::Lease(LeaseState::NotFound)) => {
                client.leases.retain(|known| known != id);
            }
            _ => {}
        }
    }
}

/// A planted bug: the proposer evaluates the compares of a transaction.
fn compare_early(state: &State, command: &mut Command) {
    let Command::V3(V3Command { op: V3Op::Txn(txn), .. }) = command else { return };
    let only_compares = V3Txn { compare: mem::take(&mut txn.compare), ..V3Txn::default() };
    if !v3::read_txn(state, &only_compares).is_ok_and(|response| response.succeeded) {
        txn.compare.push(V3Compare {
            keys: KeyRange::one("/k/0"),
            result: CompareResult::Less,
            target: CompareTarget::Version(0),
        });
    }
}
