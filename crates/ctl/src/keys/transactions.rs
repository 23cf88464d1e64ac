//! Batches reads and writes of many keys into as few transactions as possible.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{
            callboardpb::{KeyWrite, WriteKeysRequest},
            etcdserverpb::{
                Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
                compare::{CompareResult, CompareTarget, TargetUnion},
                request_op::Request,
                response_op::Response,
            },
            mvccpb::KeyValue,
        },
        server_error::ServerErrorKind,
    },
};
use prost::Message as _;
use tonic::Code;

use crate::keys::write_limits::WriteLimits;

/// The maximum number of keys that one transaction reads, which servers accept by default.
pub const OPERATIONS_MAX: usize = WriteLimits::ETCD.operations;

/// Returns how many keys to read per transaction.
fn operations_max(context: &Context) -> usize {
    context.rejected_operations.get().map_or(OPERATIONS_MAX, |count| count.next_power_of_two() / 2)
}

/// Lowers [`operations_max`] if `error` says that `count` operations are too many. Returns whether
/// it did.
fn lower_operations_max(context: &Context, error: &CommandError, count: usize) -> bool {
    let is_lowered = count > 1 && error.server_error == Some(ServerErrorKind::TooManyOperations);
    if is_lowered {
        context.rejected_operations.set(Some(count));
    }
    is_lowered
}

/// Reads keys at a revision, 0 for the current one, in transactions of up to [`OPERATIONS_MAX`].
/// Missing keys are `None`.
pub async fn read_keys(
    context: &Context,
    keys: impl IntoIterator<Item = Bytes>,
    revision: i64,
) -> Result<Vec<Option<KeyValue>>, CommandError> {
    let read = |key| RangeRequest { key, revision, ..RangeRequest::default() };
    let reads: Vec<RequestOp> =
        keys.into_iter().map(|key| operation(Request::RequestRange(read(key)))).collect();
    let (mut rest, mut values) = (&reads[..], Vec::new());
    while let Some(batch) = rest.chunks(operations_max(context)).next() {
        let request = TxnRequest { success: batch.to_vec(), ..TxnRequest::default() };
        let response = match context.call(request).await {
            Err(error) if lower_operations_max(context, &error, batch.len()) => continue,
            response => response?,
        };
        values.extend(response.responses.into_iter().map(|response| match response.response {
            Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        }));
        rest = &rest[batch.len()..];
    }
    Ok(values)
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
    pub lease: WriteLease,
    /// Write only if the key was last modified at this revision; 0 requires that the key does not
    /// exist. `None` writes unconditionally.
    pub expected_revision: Option<i64>,
}

/// The lease of a written key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteLease {
    /// The key keeps its lease or v2 TTL. The latter has an ID, but cannot be attached by it.
    Keep,
    /// The key is attached to this lease, or to none if the ID is 0.
    Attach(i64),
}

impl WriteLease {
    /// Returns the choice that preserves the lease of a key in this state.
    pub fn of(key: Option<&KeyValue>) -> WriteLease {
        match key {
            Some(key) if key.lease != 0 => WriteLease::Keep,
            _ => WriteLease::Attach(0),
        }
    }
}

/// The outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All changes were made at this revision.
    Written { revision: i64 },
    /// No change was made: these keys do not have the expected revisions.
    Conflict { keys: Vec<Bytes> },
    /// No change was made: the request has reached another member, which lacks `WriteKeys`.
    Unsupported,
}

/// Changes that are applied atomically.
#[derive(Clone, Debug)]
pub struct Transaction {
    limits: WriteLimits,
    writes: Vec<Write>,
    bytes: usize,
}

impl Transaction {
    pub fn new(limits: WriteLimits) -> Transaction {
        Transaction { limits, writes: Vec::new(), bytes: 0 }
    }

    /// Returns the number of changes.
    pub fn operations(&self) -> usize {
        self.writes.len()
    }

    /// Returns the size of the request.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds changes to distinct keys. Returns `false` and adds nothing if the transaction would
    /// exceed its limits. The first call always succeeds.
    pub fn add(&mut self, writes: &[Write]) -> bool {
        let bytes = self.bytes + request_bytes(self.limits, writes);
        let operations = self.operations() + writes.len();
        let is_added = self.writes.is_empty()
            || (operations <= self.limits.operations && bytes <= self.limits.bytes);
        if is_added {
            self.writes.extend_from_slice(writes);
            self.bytes = bytes;
        }
        is_added
    }

    /// Commits the changes.
    pub async fn commit(self, context: &Context) -> Result<Outcome, CommandError> {
        if !self.limits.has_batches {
            return Transaction::commit_txn(context, txn_request(&self.writes)).await;
        }
        let (client, timeout) = (context.client().await?, context.global.command_timeout());
        let response = match client.call(batch_request(&self.writes), timeout).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                return Ok(Outcome::Unsupported);
            }
            response => response?,
        };
        Ok(if response.succeeded {
            Outcome::Written { revision: response.header.map_or(0, |header| header.revision) }
        } else {
            Outcome::Conflict { keys: response.conflicts.into_iter().map(|it| it.key).collect() }
        })
    }

    async fn commit_txn(context: &Context, request: TxnRequest) -> Result<Outcome, CommandError> {
        let compare = request.compare.clone();
        let response = context.call(request).await?;
        if response.succeeded {
            let revision = response.header.map_or(0, |header| header.revision);
            return Ok(Outcome::Written { revision });
        }
        let is_changed = |(compare, response): (&Compare, &Option<Response>)| {
            let Some(Response::ResponseRange(range)) = response else { return false };
            let revision = range.kvs.first().map_or(0, |kv| kv.mod_revision);
            compare.target_union != Some(TargetUnion::ModRevision(revision))
        };
        let responses = response.responses.into_iter().map(|response| response.response);
        let keys = compare.into_iter().zip(responses);
        let keys = keys.filter(|(compare, response)| is_changed((compare, response)));
        Ok(Outcome::Conflict { keys: keys.map(|(compare, _)| compare.key).collect() })
    }
}

/// Returns how many bytes these changes add to a request.
pub fn request_bytes(limits: WriteLimits, writes: &[Write]) -> usize {
    if limits.has_batches {
        batch_request(writes).encoded_len()
    } else {
        txn_request(writes).encoded_len()
    }
}

fn batch_request(writes: &[Write]) -> WriteKeysRequest {
    let writes = writes.iter().map(|write| KeyWrite {
        key: write.key.clone(),
        delete: write.value.is_none(),
        value: write.value.clone().unwrap_or_default(),
        lease: if let WriteLease::Attach(id) = write.lease { id } else { 0 },
        ignore_lease: write.lease == WriteLease::Keep,
        conditional: write.expected_revision.is_some(),
        mod_revision: write.expected_revision.unwrap_or_default(),
    });
    WriteKeysRequest { writes: writes.collect() }
}

fn txn_request(writes: &[Write]) -> TxnRequest {
    let mut request = TxnRequest::default();
    for write in writes {
        write.add_to(&mut request);
    }
    request
}

impl Write {
    fn add_to(&self, request: &mut TxnRequest) {
        let key = self.key.clone();
        if let Some(revision) = self.expected_revision {
            request.compare.push(Compare {
                key: key.clone(),
                target: CompareTarget::Mod.into(),
                result: CompareResult::Equal.into(),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Compare::default()
            });
            // After a conflict, this read shows which keys changed.
            let range =
                RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
            request.failure.push(operation(Request::RequestRange(range)));
        }
        request.success.push(operation(match &self.value {
            Some(value) => Request::RequestPut(PutRequest {
                key,
                value: value.clone(),
                lease: if let WriteLease::Attach(id) = self.lease { id } else { 0 },
                ignore_lease: self.lease == WriteLease::Keep,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        }));
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_stays_within_the_limits_of_servers() {
        let write = |bytes: usize| Write {
            key: Bytes::from_static(b"key"),
            value: Some(vec![0; bytes].into()),
            lease: WriteLease::Keep,
            expected_revision: Some(1),
        };
        let added = |bytes, together| {
            let mut transaction = Transaction::new(WriteLimits::ETCD);
            (0..1000).take_while(|_| transaction.add(&vec![write(bytes); together])).count()
        };
        assert_eq!(added(1, 1), 128);
        assert_eq!(added(1, 2), 64);
        assert_eq!(added(500_000, 1), 3);
        assert_eq!(added(5_000_000, 1), 1);
    }
}
