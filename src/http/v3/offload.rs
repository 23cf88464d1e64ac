//! Offloads expensive work to the blocking pool: reads of many keys or of old revisions, and the
//! encoding of large responses. Cheap work runs inline, because switching threads would cost more.

use std::{any::Any, mem, sync::Arc};

use super::{
    RpcHandlers,
    codec::{Codec, Encode},
    error::RpcError,
    pb::{
        KeyValue,
        etcdserverpb::{DeleteRangeResponse, RangeResponse, TxnResponse, response_op::Response},
    },
};
use crate::{
    http::{
        chunked::{EncodedResponse, WHOLE_BYTES_MAX},
        context::ConnectionContext,
    },
    memory::BudgetPermit,
    service::{
        access::Confirm,
        caller::RequestContext,
        jobs::{JOBS, run_with},
    },
    storage::{mvcc::State, v3::V3Error},
};

/// A read of at most this many keys and revisions runs inline.
pub const INLINE_WORK_MAX: usize = 400;
/// A response of at most this many bytes is encoded inline.
const INLINE_BYTES_MAX: usize = 1 << 18;

/// The result of a read and, for an expensive read, its permit, which lasts until the response is
/// encoded.
#[derive(Debug)]
pub struct WithPermit<M> {
    pub message: M,
    pub(super) permit: Option<BudgetPermit>,
}

impl<M> From<M> for WithPermit<M> {
    fn from(message: M) -> WithPermit<M> {
        WithPermit { message, permit: None }
    }
}

/// The return value of an RPC handler: a message, optionally with a permit.
pub trait HandlerOutput: Sized {
    type Message;
    fn message(&self) -> &Self::Message;
    fn boxed(self) -> WithPermit<Box<dyn Encode>>;
}

impl<M: Encode> HandlerOutput for M {
    type Message = M;

    fn message(&self) -> &M {
        self
    }

    fn boxed(self) -> WithPermit<Box<dyn Encode>> {
        WithPermit { message: Box::new(self), permit: None }
    }
}

impl<M: Encode> HandlerOutput for WithPermit<M> {
    type Message = M;

    fn message(&self) -> &M {
        &self.message
    }

    fn boxed(self) -> WithPermit<Box<dyn Encode>> {
        WithPermit { message: Box::new(self.message), permit: self.permit }
    }
}

impl RpcHandlers {
    /// Waits for the memory of a write whose response has this many keys. The write needs no thread.
    pub(super) async fn reserve_for_keys(
        &self,
        caller: &RequestContext,
        keys: usize,
    ) -> Result<BudgetPermit, RpcError> {
        // The encoding may take twice as much, but that would never fit in the budget's reserve.
        let bytes = keys.saturating_mul(size_of::<KeyValue>()).saturating_add(WHOLE_BYTES_MAX / 2);
        let mut permit = large_read_permit(&self.api, caller, bytes).await?;
        permit.finish(bytes);
        Ok(permit)
    }

    /// Runs `read` on the current state: inline, or with a permit on the blocking pool if
    /// `cost` exceeds [`INLINE_WORK_MAX`]. `authorize` is called just before, and its result is
    /// passed to the others, as is `query`.
    pub(super) async fn run_read<Q: Send + 'static, A: Send + 'static, T: Send + 'static>(
        &self,
        caller: &RequestContext,
        query: Q,
        authorize: impl Fn(&Q) -> Result<A, RpcError>,
        cost: impl FnOnce(&State, &Q, &A) -> usize,
        read: impl FnOnce(&Arc<State>, &Q, &A) -> Result<T, V3Error> + Send + 'static,
    ) -> Result<WithPermit<T>, RpcError> {
        let work = {
            let granted =
                self.api.confirm_denial(Confirm::IfPossible, || authorize(&query)).await?;
            let state = self.api.sound_state()?;
            let work = cost(&state, &query, &granted);
            if work <= INLINE_WORK_MAX {
                return Ok(read(&state, &query, &granted)?.into());
            }
            work
        };
        // Boxed so that it does not enlarge the future of an inline read.
        Box::pin(async move {
            let bytes = work.saturating_mul(size_of::<KeyValue>());
            let permit = large_read_permit(&self.api, caller, bytes).await?;
            // A waiting read holds no state, which would keep compacted versions in memory.
            let (granted, state) = (authorize(&query)?, self.api.sound_state()?);
            let (message, permit) =
                run_with(permit, move || read(&state, &query, &granted)).await?;
            Ok(WithPermit { message: message?, permit: Some(permit) })
        })
        .await
    }
}

async fn large_read_permit(
    api: &ConnectionContext,
    caller: &RequestContext,
    bytes: usize,
) -> Result<BudgetPermit, RpcError> {
    Ok(api.large_read_permit(api.budget_client(caller).on(api.connection()), bytes).await?)
}

/// Waits for memory and encodes a response. That of a write is never rejected, because the client
/// must know that it was applied.
pub async fn encode(
    api: &ConnectionContext,
    caller: &RequestContext,
    codec: &'static dyn Codec,
    WithPermit { message, permit }: WithPermit<Box<dyn Encode>>,
    only_read: bool,
) -> Result<EncodedResponse, RpcError> {
    let (budgets, connection) = (&api.budgets, api.connection());
    let budget = if only_read { &budgets.read_responses } else { &budgets.write_responses };
    if keys_in(&*message) <= INLINE_WORK_MAX
        && let len @ ..=INLINE_BYTES_MAX = message.protobuf_len()
    {
        if permit.is_none() {
            budget.wait_for_room(connection, len).await;
        }
        return Ok(EncodedResponse::from(codec.encode(&*message)).track(budget, connection, permit));
    }
    let encode = move || encode_long(codec, message);
    Box::pin(async move {
        let permit = match permit {
            Some(permit) => permit,
            None if only_read => large_read_permit(api, caller, 0).await?,
            None => {
                budget.wait_for_room(connection, WHOLE_BYTES_MAX).await;
                let _encoding = budget.hold(connection, WHOLE_BYTES_MAX);
                return Ok(JOBS
                    .encodings
                    .run(connection, encode)
                    .await?
                    .track(budget, connection, None));
            }
        };
        let (encoded, permit) = run_with(permit, encode).await?;
        Ok(encoded.track(budget, connection, Some(permit)))
    })
    .await
}

fn encode_long(codec: &dyn Codec, mut message: Box<dyn Encode>) -> EncodedResponse {
    let len = message.protobuf_len();
    if len > WHOLE_BYTES_MAX
        && let Some(response) = take_with_keys(&mut *message)
    {
        return codec.encode_long(response, len);
    }
    codec.encode(&*message).into()
}

/// Takes the response if its type contains key lists.
fn take_with_keys(message: &mut dyn Any) -> Option<Response> {
    if let Some(range) = message.downcast_mut() {
        return Some(Response::ResponseRange(mem::take(range)));
    }
    if let Some(delete) = message.downcast_mut() {
        return Some(Response::ResponseDeleteRange(mem::take(delete)));
    }
    message.downcast_mut().map(|txn| Response::ResponseTxn(mem::take(txn)))
}

/// Returns the number of keys in a response. Used to detect large responses, because computing
/// their encoded size is expensive.
fn keys_in(message: &dyn Any) -> usize {
    if let Some(range) = message.downcast_ref::<RangeResponse>() {
        return range.kvs.len();
    }
    if let Some(delete) = message.downcast_ref::<DeleteRangeResponse>() {
        return delete.prev_kvs.len();
    }
    message.downcast_ref().map_or(0, keys_in_txn)
}

fn keys_in_txn(txn: &TxnResponse) -> usize {
    let responses = txn.responses.iter().filter_map(|op| op.response.as_ref());
    let keys = responses.map(|response| match response {
        Response::ResponseRange(range) => range.kvs.len(),
        Response::ResponseDeleteRange(delete) => delete.prev_kvs.len(),
        Response::ResponsePut(_) => 1,
        Response::ResponseTxn(inner) => keys_in_txn(inner),
    });
    keys.sum()
}
