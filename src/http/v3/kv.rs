//! The KV service. Reads use the published state; linearizable reads first wait for a read index.
//! Writes go through the Raft log.

use std::sync::Arc;

use prost::Message as _;

use super::{
    RpcHandlers, check,
    convert::{self, range_response, txn_response},
    error::{Code, RpcError},
    pb::{
        KeyValue,
        etcdserverpb::{
            CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
            PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader, TxnRequest,
            TxnResponse, request_op::Request,
        },
    },
};
use crate::{
    command::{V3Op, V3Txn},
    service::{
        access::Confirm,
        caller::RequestContext,
        reads::{INLINE_WORK_MAX, WithPermit},
    },
    storage::{
        mvcc::State,
        v3::{self, RangeOutcome, V3Outcome},
    },
    types::Revision,
};

const RANGES_OVERLAP: RpcError = RpcError::new(
    Code::InvalidArgument,
    "callboard: too many ranges of this writing transaction overlap; give them a limit, or read them \
     separately",
);

impl RpcHandlers {
    /// Reads a range of keys.
    pub async fn range(
        &self,
        caller: &RequestContext,
        request: RangeRequest,
    ) -> Result<WithPermit<RangeResponse>, RpcError> {
        check::range(&request)?;
        let (serializable, connection) = (request.serializable, self.api.connection());
        let query = convert::range(request);
        // A linearizable read may wait for an election, so the header gets its term afterwards.
        let respond = |range: RangeOutcome| (range.revision, range_response(None, range));
        let WithPermit { message: (revision, response), permit } =
            self.api.read_range(caller, connection, query, serializable, respond).await?;
        let message = RangeResponse { header: self.header(revision), ..response };
        Ok(WithPermit { message, permit })
    }

    /// Writes a key.
    pub async fn put(
        &self,
        caller: &RequestContext,
        request: PutRequest,
    ) -> Result<PutResponse, RpcError> {
        check::put(&request)?;
        self.api.check_size(request.encoded_len())?;
        let (revision, outcome) = self.change(caller, V3Op::Put(convert::put(request))).await?;
        let V3Outcome::Put(prev) = outcome else { unreachable!("the outcome of a put") };
        Ok(PutResponse { header: self.header(revision), prev_kv: prev.map(KeyValue::Stored) })
    }

    /// Deletes keys.
    pub async fn delete_range(
        &self,
        caller: &RequestContext,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, RpcError> {
        check::delete_range(&request)?;
        let delete = convert::delete_range(request);
        let deletion = self.api.delete_range(caller, self.api.connection(), delete).await?;
        Ok(DeleteRangeResponse {
            header: self.header(deletion.revision),
            deleted: deletion.count as i64,
            prev_kvs: deletion.previous.into_iter().map(KeyValue::Stored).collect(),
        })
    }

    /// Runs a transaction. Read-only transactions bypass the log.
    pub async fn txn(
        &self,
        caller: &RequestContext,
        request: TxnRequest,
    ) -> Result<WithPermit<TxnResponse>, RpcError> {
        let settings = &self.api.settings;
        check::txn(&request, settings.max_txn_ops, settings.plain_txn_ops_max)?;
        self.api.monitoring.metrics.mvcc_txns.inc();
        let size = txn_size(&request, settings.max_txn_ops);
        let serializable = is_serializable(&request);
        let txn = convert::txn(request)?;
        let keys_read = v3::check_txn_reads(&self.api.published.state.load(), &txn)?;
        if v3::writes(&txn) {
            self.api.check_size(size)?;
            if v3::has_too_much_overlap(&txn) {
                return Err(RANGES_OVERLAP);
            }
            // A caller that accepts stale reads has not been checked for this yet.
            if caller.requires_leader {
                self.api.wait_for_leader().await?;
            }
            let last_revision = Revision(v3::last_revision_read(&txn));
            let may_be_larger = last_revision > Revision(0)
                || (keys_read > INLINE_WORK_MAX
                    && v3::may_exceed_response(&self.api.published.state.load(), &txn));
            let keys_read = if may_be_larger {
                Box::pin(self.measure_reads(caller, txn.clone(), last_revision)).await?
            } else {
                keys_read
            };
            let mut permit = None;
            if keys_read > INLINE_WORK_MAX {
                let authorize = || self.api.authorize_txn(caller, &txn);
                self.api.confirm_denial(Confirm::Always, authorize).await?;
                permit = Some(Box::pin(self.reserve_for_keys(caller, keys_read)).await?);
            }
            let (revision, outcome) = self.change(caller, V3Op::Txn(txn)).await?;
            let V3Outcome::Txn(outcome) = outcome else {
                unreachable!("the outcome of a transaction")
            };
            return Ok(WithPermit {
                message: txn_response(self.header(revision), outcome),
                permit,
            });
        }
        let authorize = |txn: &V3Txn| self.api.authorize_txn(caller, txn);
        if !serializable {
            self.api.wait_until_readable(caller).await?;
        }
        let header = self.header(Revision(0));
        let cost = |state: &State, txn: &V3Txn, (): &()| v3::read_txn_cost(state, txn);
        let read = move |state: &Arc<State>, txn: &V3Txn, (): &()| {
            Ok(txn_response(header_at(header, state), v3::read_txn(state, txn)?))
        };
        Ok(self.api.run_read(caller, self.api.connection(), txn, authorize, cost, read).await?)
    }

    /// Returns how many keys a writing transaction will read, or fails if its results would be too
    /// large. Its ranges name no revision after `last_revision`.
    async fn measure_reads(
        &self,
        caller: &RequestContext,
        txn: V3Txn,
        last_revision: Revision,
    ) -> Result<usize, RpcError> {
        let api = &self.api;
        api.confirm_denial(Confirm::Always, || api.authorize_txn(caller, &txn)).await?;
        if last_revision > api.published.state.load().revision {
            api.read_index().await?;
        }
        // The cost of a range at an earlier revision is unknown until it has been read.
        let cost = |state: &State, txn: &V3Txn, (): &()| {
            v3::read_txn_cost(state, txn).max(INLINE_WORK_MAX + 1)
        };
        let measure = |state: &Arc<State>, txn: &V3Txn, (): &()| v3::measure_txn_reads(state, txn);
        let measured = api.run_read(caller, api.connection(), txn, |_| Ok(()), cost, measure);
        Ok(measured.await?.message)
    }

    /// Compacts the history up to a revision.
    pub async fn compact(
        &self,
        caller: &RequestContext,
        request: CompactionRequest,
    ) -> Result<CompactionResponse, RpcError> {
        let op = V3Op::Compact { revision: request.revision };
        let (revision, _) = self.change(caller, op).await?;
        Ok(CompactionResponse { header: self.header(revision) })
    }
}

/// Returns the size that counts toward `--max-request-bytes`. A mirror's copy of a batch must fit
/// although its keys may be longer, so only the values count. The transports limit the rest.
fn txn_size(request: &TxnRequest, ops_max: usize) -> usize {
    let is_batch =
        request.success.len() > ops_max && request.compare.is_empty() && request.failure.is_empty();
    let batch_bytes = is_batch.then(|| check::plain_value_bytes(&request.success)).flatten();
    batch_bytes.unwrap_or_else(|| request.encoded_len())
}

/// Returns `header` with the revision of `state`.
pub(super) fn header_at(header: Option<ResponseHeader>, state: &State) -> Option<ResponseHeader> {
    header.map(|header| ResponseHeader { revision: state.revision.0 as i64, ..header })
}

/// Whether a read-only transaction may use this member's applied state, which requires all of its
/// ranges to be serializable.
fn is_serializable(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(range)) => range.serializable,
        _ => false,
    })
}
