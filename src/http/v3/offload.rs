//! Encodes responses. A large one is encoded on the blocking pool, and a small one inline, because
//! switching threads would cost more.

use std::{any::Any, mem};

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
        caller::RequestContext,
        jobs::{JOBS, run_with},
        reads::{INLINE_WORK_MAX, RESULT_KEY_BYTES, WithPermit},
    },
};

/// A response of at most this many bytes is encoded inline.
const INLINE_BYTES_MAX: usize = 1 << 18;

const _: () = assert!(size_of::<KeyValue>() <= RESULT_KEY_BYTES);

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
        let bytes = keys.saturating_mul(RESULT_KEY_BYTES).saturating_add(WHOLE_BYTES_MAX / 2);
        let mut permit = large_read_permit(&self.api, caller, bytes).await?;
        permit.finish(bytes);
        Ok(permit)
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
