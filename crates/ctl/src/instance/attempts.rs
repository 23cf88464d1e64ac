//! Reads and writes the attempts under a rolling lock, which are the keys `LOCK/tried/WATCHER`.

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{
        Rpc,
        etcdserverpb::{
            Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
            TxnRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
    },
};
use tokio::time::sleep;

use super::{
    engine::{Attempt, Input, StoredAttempt},
    link::Link,
};
use crate::keys::folders::range_of;

/// How long a request about the lock may take before it is sent to another member.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The attempts under one lock.
pub struct Attempts<'a> {
    context: &'a Context,
    /// The prefix of their keys. It sorts after the keys of the queue.
    pub prefix: Bytes,
    own_key: Bytes,
    /// The change of the own attempt that has not been carried out.
    unwritten: RefCell<Option<OwnChange>>,
}

/// The own attempt is to be stored, or deleted.
#[derive(Clone)]
struct OwnChange(Option<Attempt>);

impl<'a> Attempts<'a> {
    pub fn new(context: &'a Context, lock: &str, watcher: &str) -> Attempts<'a> {
        let prefix = format!("{lock}/tried/");
        let own_key = format!("{prefix}{watcher}").into();
        Attempts { context, prefix: prefix.into(), own_key, unwritten: RefCell::default() }
    }

    /// Returns the request that reads all attempts.
    pub fn range(&self) -> RangeRequest {
        range_of(&self.prefix)
    }

    /// Returns the attempts in the response to [`Self::range`]. Other values belong to other programs.
    pub fn parse(response: RangeResponse) -> Vec<StoredAttempt> {
        let stored = response.kvs.into_iter().filter_map(|key| {
            let attempt = serde_json::from_slice(&key.value).ok()?;
            Some(StoredAttempt { key: key.key, mod_revision: key.mod_revision, attempt })
        });
        stored.collect()
    }

    /// Reads the attempts at `revision`, without waiting out an outage.
    pub async fn read_once(&self, revision: i64) -> Result<Vec<StoredAttempt>, CommandError> {
        Ok(Attempts::parse(self.context.call(RangeRequest { revision, ..self.range() }).await?))
    }

    /// Stores and removes attempts as the engine orders. `queue_key` is the instance's key in the queue.
    pub async fn serve<C: Clone + PartialEq>(
        &self,
        link: &Link<C>,
        queue_key: &RefCell<Bytes>,
    ) -> ! {
        loop {
            let unwritten = self.unwritten.borrow().clone();
            let Some(OwnChange(attempt)) = unwritten else {
                tokio::select! {
                    biased;
                    attempt = link.records.take() => {
                        self.unwritten.replace(Some(OwnChange(attempt)));
                    }
                    ended = link.removals.take() => self.remove(ended).await,
                    () = link.attempt_reads.take() => {
                        if let Ok(response) = self.call(self.range()).await {
                            link.handle(Input::Attempts(Attempts::parse(response)));
                        }
                    }
                }
                continue;
            };
            let request = self.change_request(attempt.as_ref(), queue_key.borrow().clone());
            match self.call(request).await {
                Ok(response) => {
                    self.unwritten.take();
                    // Otherwise the key in the queue is gone, and the next turn brings another attempt.
                    if response.succeeded {
                        link.recorded();
                    }
                }
                Err(error) => {
                    link.handle(Input::LockProblem(Some(error.message)));
                    sleep(RETRY_DELAY).await;
                    self.take_newer(link);
                    link.handle(Input::LockProblem(None));
                }
            }
        }
    }

    /// Carries out the last rejection or deletion of a command that exits.
    pub async fn flush<C: Clone + PartialEq>(&self, link: &Link<C>) {
        self.take_newer(link);
        if let Some(OwnChange(attempt)) = self.unwritten.take()
            && attempt.as_ref().is_none_or(|attempt| attempt.is_rejected)
        {
            _ = self.call(self.change_request(attempt.as_ref(), Bytes::new())).await;
        }
    }

    fn take_newer<C>(&self, link: &Link<C>) {
        if let Some(attempt) = link.records.try_take() {
            self.unwritten.replace(Some(OwnChange(attempt)));
        }
    }

    fn change_request(&self, attempt: Option<&Attempt>, queue_key: Bytes) -> TxnRequest {
        let key = self.own_key.clone();
        let Some(attempt) = attempt else { return transaction(None, deletion(key)) };
        let value = serde_json::to_vec(attempt).expect("an attempt is plain data").into();
        let has_turn = TargetUnion::CreateRevision(attempt.ticket);
        let condition = equals(queue_key, CompareTarget::Create, has_turn);
        let put = Request::RequestPut(PutRequest { key, value, ..PutRequest::default() });
        transaction((!attempt.is_rejected).then_some(condition), put)
    }

    /// Deletes attempts that have ended. The next change repeats what fails.
    async fn remove(&self, ended: Vec<StoredAttempt>) {
        for StoredAttempt { key, mod_revision, .. } in ended {
            let is_unchanged = TargetUnion::ModRevision(mod_revision);
            let condition = equals(key.clone(), CompareTarget::Mod, is_unchanged);
            if self.call(transaction(Some(condition), deletion(key))).await.is_err() {
                return;
            }
        }
    }

    /// Sends a request that may be repeated, to the next member if one does not respond.
    async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, CommandError> {
        let client = self.context.client().await?;
        let response = match client.call(request.clone(), REQUEST_TIMEOUT).await {
            Err(error) if error.is_temporary() => client.call(request, 2 * REQUEST_TIMEOUT).await,
            response => response,
        };
        Ok(response?)
    }
}

fn equals(key: Bytes, target: CompareTarget, value: TargetUnion) -> Compare {
    let (target, result) = (target.into(), CompareResult::Equal.into());
    Compare { key, target, result, target_union: Some(value), ..Compare::default() }
}

fn deletion(key: Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

fn transaction(condition: Option<Compare>, request: Request) -> TxnRequest {
    let success = vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: condition.into_iter().collect(), success, failure: Vec::new() }
}
