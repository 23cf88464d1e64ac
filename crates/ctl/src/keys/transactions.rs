//! Batches reads and writes of many keys into as few transactions as possible.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::{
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

/// The maximum number of operations per transaction under the default server configuration.
pub const OPERATIONS_MAX: usize = 128;
/// The maximum transaction size. Servers accept 1.5 MiB by default, including some fields they add.
pub const BYTES_MAX: usize = (3 << 19) - (4 << 10);

/// Returns how many operations to send per transaction. Servers do not report their limit.
pub fn operations_max(context: &Context) -> usize {
    context.rejected_operations.get().map_or(OPERATIONS_MAX, |count| count.next_power_of_two() / 2)
}

/// Lowers [`operations_max`] if `error` says that `count` operations are too many. Returns whether
/// it did.
pub fn lower_operations_max(context: &Context, error: &CommandError, count: usize) -> bool {
    let is_lowered = count > 1 && error.server_error == Some(ServerErrorKind::TooManyOperations);
    if is_lowered {
        context.rejected_operations.set(Some(count));
    }
    is_lowered
}

/// Returns `count` if the server accepts that many operations in a transaction, or else a lower
/// number that it accepts. `key` is any key that the user may read.
pub async fn accepted_operations(
    context: &Context,
    key: &Bytes,
    mut count: usize,
) -> Result<usize, CommandError> {
    let read = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
    while count > 1 {
        let success = vec![operation(Request::RequestRange(read.clone())); count];
        match context.call(TxnRequest { success, ..TxnRequest::default() }).await {
            Ok(_) => break,
            Err(error) if lower_operations_max(context, &error, count) => {
                count = operations_max(context);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}

/// Reads up to [`OPERATIONS_MAX`] keys at a revision, 0 for the current one. Missing keys are
/// `None`.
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
}

/// Changes that are applied atomically.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    request: TxnRequest,
    bytes: usize,
}

impl Transaction {
    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.request.success.is_empty()
    }

    /// Returns the number of changes.
    pub fn len(&self) -> usize {
        self.request.success.len()
    }

    /// Adds changes to distinct keys. Returns `false` and adds nothing if the transaction would
    /// exceed the server's limits. The first call always succeeds.
    pub fn add(&mut self, writes: &[Write]) -> bool {
        let mut added = TxnRequest::default();
        for write in writes {
            write.add_to(&mut added);
        }
        let bytes = added.encoded_len();
        let operations = self.len() + writes.len();
        if !self.is_empty() && (operations > OPERATIONS_MAX || self.bytes + bytes > BYTES_MAX) {
            return false;
        }
        self.request.compare.append(&mut added.compare);
        self.request.success.append(&mut added.success);
        self.request.failure.append(&mut added.failure);
        self.bytes += bytes;
        true
    }

    /// Commits the changes.
    pub async fn commit(self, context: &Context) -> Result<Outcome, CommandError> {
        let compare = self.request.compare.clone();
        let response = context.call(self.request).await?;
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
            let mut transaction = Transaction::default();
            (0..1000).take_while(|_| transaction.add(&vec![write(bytes); together])).count()
        };
        assert_eq!(added(1, 1), 128);
        assert_eq!(added(1, 2), 64);
        assert_eq!(added(500_000, 1), 3);
        assert_eq!(added(5_000_000, 1), 1);
    }
}
