//! The Election service. The leader is the contender with the oldest key under the election's name,
//! and that key holds the leader's proclaimed value.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::watch;

use super::{
    ResponseStream, RpcHandlers,
    contender::{
        ContenderKey, compare_created, contender_key, first_created, first_key, first_match, get,
        put, without_code,
    },
    error::{Code, RpcError},
    pb::{
        KeyValue,
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
            ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
        },
    },
};
use crate::{
    command::{KeyRange, V3Txn},
    service::{
        access::Confirm,
        auth::VerifiedUser,
        caller::RequestContext,
        feed::{ChangeFeed, FeedError},
        limits::RequestClass,
    },
    storage::mvcc::{
        State,
        record::{KeyRecord, RevisionRecord},
        watch::Topic,
    },
    types::{LeaseId, Revision},
};

/// The caller is not the leader, or its lease expired during the campaign.
const NOT_LEADER: RpcError = RpcError::new(Code::Unknown, "election: not leader");
const NO_LEADER_ELECTED: RpcError = RpcError::new(Code::Unknown, "election: no leader");
/// The request does not specify a leader key.
const MISSING_LEADER: RpcError = RpcError::new(Code::Unknown, "\"leader\" field must be provided");
/// An observer's stream cannot continue.
const CLOSED_EARLY: RpcError = RpcError::new(Code::Unknown, "election: observe closed early");

impl RpcHandlers {
    /// Waits until the caller is elected. If its lease already has a key in the election, that key
    /// is updated with the new value.
    pub async fn campaign(
        &self,
        caller: &RequestContext,
        request: CampaignRequest,
    ) -> Result<CampaignResponse, RpcError> {
        let _permit = self.api.limits.acquire_scoped(RequestClass::Held)?;
        let CampaignRequest { name, lease, value } = request;
        let authorization = self.authorize_contender(caller, &name).await.map_err(without_code)?;
        let lease = self.lease_or_new(caller, lease).await.map_err(without_code)?;
        let key = contender_key(&name, lease);
        let txn = V3Txn {
            compare: vec![compare_created(&key, Revision(0))],
            success: vec![put(&key, value.clone(), lease)],
            failure: vec![get(&key)],
        };
        let (revision, outcome, contender, guard) =
            self.write_contender(caller, key.clone(), txn).await.map_err(without_code)?;
        let existing = first_key(outcome.responses.first());
        if existing.is_some_and(|own| own.value() != value.as_ref()) {
            self.write_as_leader(caller, &contender, value, lease).await?;
        }
        let elected_at =
            self.wait_until_first(&authorization, &name, &contender).await.map_err(without_code)?;
        if let Some(guard) = guard {
            guard.disarm();
        }
        elected_at.ok_or(NOT_LEADER)?;
        // Use the revision of the caller's own write, so that a watch starting there misses
        // nothing.
        let header = self.header(revision);
        let leader = LeaderKey { name, key, rev: contender.created.0 as i64, lease: lease.0 };
        Ok(CampaignResponse { header, leader: Some(leader) })
    }

    /// Writes a new value for the leader.
    pub async fn proclaim(
        &self,
        caller: &RequestContext,
        request: ProclaimRequest,
    ) -> Result<ProclaimResponse, RpcError> {
        let leader = request.leader.ok_or(MISSING_LEADER)?;
        let lease = self.lease_or_new(caller, leader.lease).await.map_err(without_code)?;
        let contender = contender_of(leader)?;
        let revision = self.write_as_leader(caller, &contender, request.value, lease).await?;
        Ok(ProclaimResponse { header: self.header(revision) })
    }

    /// Returns the key and value of the leader.
    pub async fn leader(
        &self,
        caller: &RequestContext,
        request: LeaderRequest,
    ) -> Result<LeaderResponse, RpcError> {
        let query = first_created(KeyRange::children_of(&request.name));
        self.api.read_index().await.map_err(without_code)?;
        self.api.authorize_read(caller, &query.keys).map_err(without_code)?;
        let state = self.api.published.state.load_full();
        let leader = first_match(&state, &query).ok_or(NO_LEADER_ELECTED)?;
        let kv = Some(KeyValue::Stored(leader));
        Ok(LeaderResponse { header: self.header(state.revision), kv })
    }

    /// Withdraws the leader or a waiting contender. Succeeds even if the caller is neither.
    pub async fn resign(
        &self,
        caller: &RequestContext,
        request: ResignRequest,
    ) -> Result<ResignResponse, RpcError> {
        let contender = contender_of(request.leader.ok_or(MISSING_LEADER)?)?;
        let revision = self.delete_contender(caller, &contender).await.map_err(without_code)?;
        Ok(ResignResponse { header: self.header(revision) })
    }

    /// Streams the current leader, each value that it proclaims, and each new leader.
    pub async fn observe(
        &self,
        caller: &RequestContext,
        request: LeaderRequest,
    ) -> Result<ResponseStream<LeaderResponse>, RpcError> {
        let keys = KeyRange::children_of(&request.name);
        let auth_revision = self.api.auth_revision();
        let user =
            self.api.require_watch(caller, &keys, Confirm::Always).await.map_err(without_code)?;
        let observer = Observer {
            rpcs: self.clone(),
            user,
            auth_revision,
            feed: None,
            auth_changes: self.api.published.auth_stamp.subscribe(),
            election: ObservedElection { keys, leader: None, unsent: VecDeque::new() },
            has_ended: false,
        };
        Ok(Box::pin(stream::unfold(observer, |mut observer| async move {
            if observer.has_ended {
                return None;
            }
            let response = observer.next().await;
            observer.has_ended = response.is_err();
            Some((response, observer))
        })))
    }

    /// Writes the value of a contender's key, or fails with `NOT_LEADER` if the key has been
    /// deleted since its creation.
    async fn write_as_leader(
        &self,
        caller: &RequestContext,
        contender: &ContenderKey,
        value: Bytes,
        lease: LeaseId,
    ) -> Result<Revision, RpcError> {
        let txn = V3Txn {
            compare: vec![compare_created(&contender.key, contender.created)],
            success: vec![put(&contender.key, value, lease)],
            failure: Vec::new(),
        };
        let (revision, outcome) = self.write_txn(caller, txn).await.map_err(without_code)?;
        if outcome.succeeded { Ok(revision) } else { Err(NOT_LEADER) }
    }
}

fn contender_of(leader: LeaderKey) -> Result<ContenderKey, RpcError> {
    if leader.key.is_empty() {
        return Err(without_code(RpcError::EmptyKey));
    }
    Ok(ContenderKey { key: leader.key, created: Revision(leader.rev.max(0) as u64) })
}

/// The state of an `Observe` stream.
struct Observer {
    rpcs: RpcHandlers,
    /// The user; `None` without authentication.
    user: Option<VerifiedUser>,
    /// The auth revision at which the user was last authorized.
    auth_revision: u64,
    /// The changes after the last response. `None` before the first.
    feed: Option<ChangeFeed>,
    auth_changes: watch::Receiver<u64>,
    election: ObservedElection,
    has_ended: bool,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse, RpcError> {
        let api = &self.rpcs.api;
        if self.feed.is_none() {
            api.read_index().await.map_err(|_| CLOSED_EARLY)?;
        }
        let feed = self.feed.get_or_insert_with(|| {
            let revision = self.election.report_current_leader(&api.published.state.load());
            ChangeFeed::new(api, Topic::Keys(self.election.keys.clone()), revision)
        });
        loop {
            self.auth_changes.mark_unchanged();
            let auth_revision = self.rpcs.api.auth_revision();
            if self.auth_revision != auth_revision {
                let authorize = || api.reauthorize_watch(self.user.as_ref(), &self.election.keys);
                api.confirm_denial(Confirm::Briefly, authorize).await.map_err(without_code)?;
                self.auth_revision = auth_revision;
            }
            if let Some((revision, leader)) = self.election.unsent.pop_front() {
                let kv = Some(KeyValue::Stored(leader));
                return Ok(LeaderResponse { header: self.rpcs.header(revision), kv });
            }
            let change = tokio::select! {
                change = feed.next() => change,
                Ok(()) = self.auth_changes.changed() => continue,
                () = api.published.disk.unwritable() => return Err(RpcError::Unwritable),
            };
            let state = api.published.state.load();
            feed.skip_to(match change {
                Ok(change) => self.election.update(&change.record, &state),
                Err(FeedError::Compacted) => self.election.report_current_leader(&state),
                Err(FeedError::Corrupt | FeedError::Failed(_)) => return Err(CLOSED_EARLY),
            });
        }
    }
}

/// Derives an observer's responses from the store's revisions.
struct ObservedElection {
    /// The keys of all contenders.
    keys: KeyRange,
    /// The key of the leader in the last response, until it is deleted.
    leader: Option<Bytes>,
    /// Responses to send: the revision for the header, and the leader's key.
    unsent: VecDeque<(Revision, KeyRecord)>,
}

impl ObservedElection {
    /// Reports the value that the leader has proclaimed in a revision or, if its key was deleted, the
    /// leader in `state`. Returns the revision up to which the observer is then informed.
    fn update(&mut self, record: &RevisionRecord, state: &State) -> Revision {
        for change in &record.changes {
            match (&self.leader, &change.after) {
                (Some(leader), after) if leader.as_ref() == change.key() => match after {
                    Some(proclaimed) => {
                        self.unsent.push_back((record.revision, proclaimed.clone()));
                    }
                    None => return self.report_current_leader(state),
                },
                (None, Some(created)) if self.keys.contains(created.key()) => {
                    self.leader = Some(Bytes::copy_from_slice(created.key()));
                    self.unsent.push_back((record.revision, created.clone()));
                }
                _ => {}
            }
        }
        record.revision
    }

    /// Returns the revision of `state`.
    fn report_current_leader(&mut self, state: &State) -> Revision {
        let leader = first_match(state, &first_created(self.keys.clone()));
        self.leader = leader.as_ref().map(|leader| Bytes::copy_from_slice(leader.key()));
        self.unsent.extend(leader.map(|leader| (state.revision, leader)));
        state.revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{V3Command, V3DeleteRange, V3Op, V3Put},
        storage::v3,
        types::{Term, UnixNanos},
    };

    fn apply(state: &mut State, op: V3Op) {
        let command = V3Command { caller: None, op };
        v3::apply(state, Term(1), UnixNanos(1), &command).applied.result.unwrap();
    }

    fn write(state: &mut State, key: &'static str, value: &'static str) {
        let (key, value) = (key.into(), value.into());
        apply(state, V3Op::Put(V3Put { key, value, ..V3Put::default() }));
    }

    fn delete(state: &mut State, key: &'static str) {
        apply(state, V3Op::DeleteRange(V3DeleteRange { keys: KeyRange::one(key), prev_kv: false }));
    }

    fn updates(
        (election, seen): &mut (ObservedElection, Revision),
        state: &State,
    ) -> Vec<(u64, String)> {
        if *seen < state.compacted {
            *seen = election.report_current_leader(state);
        }
        while let Some(record) = state.history_from(seen.next()).next() {
            *seen = election.update(record, state);
        }
        let unsent = election.unsent.drain(..);
        unsent
            .map(|(revision, proclaimed)| {
                (revision.0, String::from_utf8_lossy(proclaimed.value()).into())
            })
            .collect()
    }

    fn update_at(revision: u64, value: &str) -> (u64, String) {
        (revision, value.to_owned())
    }

    #[test]
    fn an_observer_gets_every_proclamation_and_the_next_leader() {
        let mut state = State::new(Vec::new());
        let keys = KeyRange::children_of(b"e");
        let election = ObservedElection { keys, leader: None, unsent: VecDeque::new() };
        let mut election = (election, state.revision);
        assert_eq!(updates(&mut election, &state), []);
        write(&mut state, "f/1", "elsewhere");
        write(&mut state, "e/1", "one"); // 3
        write(&mut state, "e/2", "two");
        write(&mut state, "e/1", "one again"); // 5
        assert_eq!(
            updates(&mut election, &state),
            [update_at(3, "one"), update_at(5, "one again")]
        );
        delete(&mut state, "e/1");
        assert_eq!(updates(&mut election, &state), [update_at(6, "two")]);
        delete(&mut state, "e/2");
        assert_eq!(updates(&mut election, &state), []);
        write(&mut state, "e/3", "three"); // 8
        delete(&mut state, "e/3");
        write(&mut state, "e/4", "four"); // 10
        assert_eq!(updates(&mut election, &state), [update_at(8, "three"), update_at(10, "four")]);
        write(&mut state, "e/4", "five");
        write(&mut state, "e/4", "six"); // 12
        apply(&mut state, V3Op::Compact { revision: 12 });
        assert_eq!(updates(&mut election, &state), [update_at(12, "six")], "history has gone");
    }
}
