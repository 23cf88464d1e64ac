//! Offloads expensive work to the blocking pool: reads of many keys or of old revisions, and the
//! encoding of large responses. Cheap work runs inline, because switching threads would cost more.

use std::{any::Any, mem};

use super::{
    codec::{Codec, Encode},
    error::{RpcError, STOPPED},
    pb::etcdserverpb::{DeleteRangeResponse, RangeResponse, TxnResponse, response_op::Response},
};
use crate::{
    http::{
        blocking::run_blocking,
        chunked::{EncodedResponse, WHOLE_BYTES_MAX},
    },
    service::limits::{Limits, Permit, RequestClass},
    storage::v3::V3Error,
};

/// A read of at most this many keys and revisions runs inline.
pub const INLINE_WORK_MAX: usize = 400;
/// A response of at most this many bytes is encoded inline.
const INLINE_BYTES_MAX: usize = 1 << 18;

/// The result of a read and, for an expensive read, its permit. The permit is held until the
/// response is encoded.
#[derive(Debug)]
pub struct WithPermit<M> {
    /// The response.
    pub message: M,
    permit: Option<Permit>,
}

impl<M> From<M> for WithPermit<M> {
    fn from(message: M) -> WithPermit<M> {
        WithPermit { message, permit: None }
    }
}

/// The return value of an RPC handler: a message, optionally with a permit.
pub trait HandlerOutput: Sized {
    /// The type of the response.
    type Message;
    /// Returns the response.
    fn message(&self) -> &Self::Message;
    /// Converts the output for encoding.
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

/// Runs `read` inline, or on the blocking pool if `work` exceeds [`INLINE_WORK_MAX`].
pub async fn run_read<T: Send + 'static>(
    limits: &Limits,
    work: usize,
    read: impl FnOnce() -> Result<T, V3Error> + Send + 'static,
) -> Result<WithPermit<T>, RpcError> {
    if work <= INLINE_WORK_MAX {
        return Ok(read()?.into());
    }
    // Boxed so that it does not enlarge the future of an inline read.
    Box::pin(async move {
        let permit = limits.acquire(RequestClass::Large)?;
        let message = run_blocking(read).await.ok_or(STOPPED)??;
        Ok(WithPermit { message, permit: Some(permit) })
    })
    .await
}

/// Encodes a response. A read fails if a limit is exceeded. The response to a write is always sent,
/// because the client must know that it was applied.
pub async fn encode(
    limits: &Limits,
    codec: &'static dyn Codec,
    WithPermit { message, permit }: WithPermit<Box<dyn Encode>>,
    only_read: bool,
) -> Result<EncodedResponse, RpcError> {
    if keys_in(&*message) <= INLINE_WORK_MAX && message.protobuf_len() <= INLINE_BYTES_MAX {
        return Ok(EncodedResponse::from(codec.encode(&*message)).track(limits, only_read)?);
    }
    let _permit = match permit {
        None if only_read => Some(limits.acquire(RequestClass::Large)?),
        taken => taken,
    };
    let encoded = run_blocking(move || encode_long(codec, message)).await.ok_or(STOPPED)?;
    Ok(encoded.track(limits, only_read)?)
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

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::{
        http::v3::{error::TOO_MANY_REQUESTS, pb::etcdserverpb::AuthenticateResponse},
        service::limits::LimitsConfig,
    };

    /// Encodes messages without framing.
    #[derive(Clone, Copy)]
    struct Protobuf;

    impl Codec for Protobuf {
        fn malformed(&self, _: prost::DecodeError) -> RpcError {
            unreachable!("these tests have no requests")
        }

        fn encode(&self, message: &dyn Encode) -> Bytes {
            let mut out = BytesMut::new();
            message.write_protobuf(&mut out);
            out.freeze()
        }

        fn encode_long(&self, _: Response, _: usize) -> EncodedResponse {
            unreachable!("no response of these tests has keys")
        }
    }

    async fn encoded(
        limits: &Limits,
        outcome: impl Into<WithPermit<AuthenticateResponse>>,
        only_read: bool,
    ) -> Result<usize, RpcError> {
        encode(limits, &Protobuf, outcome.into().boxed(), only_read).await.map(|response| {
            match response {
                EncodedResponse::Whole(bytes) => bytes.len(),
                EncodedResponse::Chunked(chunks) => chunks.message_len,
            }
        })
    }

    fn response(len: usize) -> AuthenticateResponse {
        AuthenticateResponse { token: "t".repeat(len), ..AuthenticateResponse::default() }
    }

    #[actix::test]
    async fn only_responses_of_reads_are_rejected() {
        let settings = LimitsConfig { large: 1, response_bytes: 10_000, ..Default::default() };
        let limits = Limits::new(settings);
        let large = limits.acquire(RequestClass::Large).unwrap();
        let long = 2 * INLINE_BYTES_MAX;
        assert_eq!(encoded(&limits, response(long), true).await, Err(TOO_MANY_REQUESTS));
        assert!(encoded(&limits, response(long), false).await.unwrap() > long);
        drop(large);
        let waits = limits.track_response(vec![0; 9_000].into()).unwrap();
        for len in [6_000, long] {
            assert_eq!(encoded(&limits, response(len), true).await, Err(TOO_MANY_REQUESTS));
            assert!(encoded(&limits, response(len), false).await.unwrap() > len);
        }
        drop(waits);
        assert_eq!(limits.responses().used(), 0);
    }

    /// An expensive read does not fail for lack of a permit when its response is encoded.
    #[actix::test]
    async fn one_permit_covers_a_read_and_its_encoding() {
        let limits = Limits::new(LimitsConfig { large: 1, ..Default::default() });
        let read = run_read(&limits, INLINE_WORK_MAX + 1, || Ok(response(2 * INLINE_BYTES_MAX)))
            .await
            .unwrap();
        assert!(limits.acquire(RequestClass::Large).is_err(), "the permit is still held");
        assert!(encoded(&limits, read, true).await.is_ok());
        assert_eq!(limits.class(RequestClass::Large).used(), 0);
    }
}
