//! Runs long work on the blocking pool: reads of many keys or of old revisions, and the encoding of long
//! responses. Short work runs at once, because changing threads would cost more.

use std::{any::Any, mem};

use futures_util::future::LocalBoxFuture;
use prost::Message as _;
use serde::Serialize;

use super::{
    error::{RpcError, STOPPED},
    methods::Codec,
    pb::etcdserverpb::{DeleteRangeResponse, RangeResponse, TxnResponse, response_op::Response},
};
use crate::{
    http::{
        blocking::run_blocking,
        pieces::{EncodedResponse, WHOLE_BYTES_MAX},
    },
    service::limits::{Limits, Permit, RequestClass},
    storage::v3::V3Error,
};

/// A read of at most this many keys and revisions runs at once.
pub const INLINE_WORK_MAX: usize = 400;
/// A response of at most this many bytes is encoded at once.
const INLINE_BYTES_MAX: usize = 1 << 18;

/// The outcome of a read, with the permit of a long one. The permit is held until the response is encoded.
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

/// What the handler of an RPC returns: a message, or a message with a permit.
pub trait HandlerOutput: Sized {
    /// The type of the response.
    type Message;
    /// Returns the response.
    fn message(&self) -> &Self::Message;
    /// Converts the output for encoding.
    fn into_with_permit(self) -> WithPermit<Self::Message>;
}

impl<M: prost::Message> HandlerOutput for M {
    type Message = M;

    fn message(&self) -> &M {
        self
    }

    fn into_with_permit(self) -> WithPermit<M> {
        self.into()
    }
}

impl<M> HandlerOutput for WithPermit<M> {
    type Message = M;

    fn message(&self) -> &M {
        &self.message
    }

    fn into_with_permit(self) -> WithPermit<M> {
        self
    }
}

/// Runs `read`: at once, or on the blocking pool if `work` exceeds [`INLINE_WORK_MAX`].
pub async fn run_read<T: Send + 'static>(
    limits: &Limits,
    work: usize,
    read: impl FnOnce() -> Result<T, V3Error> + Send + 'static,
) -> Result<WithPermit<T>, RpcError> {
    if work <= INLINE_WORK_MAX {
        return Ok(read()?.into());
    }
    // Boxed, or the future of a short read would have room for it.
    Box::pin(async move {
        let permit = limits.acquire(RequestClass::Large)?;
        let message = run_blocking(read).await.ok_or(STOPPED)??;
        Ok(WithPermit { message, permit: Some(permit) })
    })
    .await
}

/// An encoded response, or the future that encodes it.
pub enum Encoded<'a> {
    /// The response was short and is encoded.
    Now(Result<EncodedResponse, RpcError>),
    /// The response is being encoded on the blocking pool.
    Later(LocalBoxFuture<'a, Result<EncodedResponse, RpcError>>),
}

/// Encodes a response. A read fails if a limit is exceeded. The response to a write is always sent, because
/// the client must know that it was applied.
pub fn encode<C: Codec, O>(limits: &Limits, codec: C, outcome: O, only_read: bool) -> Encoded<'_>
where
    O: HandlerOutput,
    O::Message: prost::Message + Serialize + 'static,
{
    let WithPermit { message, permit } = outcome.into_with_permit();
    if keys_in(&message) <= INLINE_WORK_MAX && message.encoded_len() <= INLINE_BYTES_MAX {
        let encoded = EncodedResponse::from(codec.encode(&message));
        return Encoded::Now(encoded.track(limits, only_read).map_err(RpcError::from));
    }
    let encode = Box::new(move || encode_long(codec, message));
    Encoded::Later(Box::pin(encode_elsewhere(limits, permit, only_read, encode)))
}

/// Encodes a long response on the blocking pool. It is not generic, or it would be compiled for each message.
async fn encode_elsewhere(
    limits: &Limits,
    permit: Option<Permit>,
    only_read: bool,
    encode: Box<dyn FnOnce() -> EncodedResponse + Send>,
) -> Result<EncodedResponse, RpcError> {
    let _permit = match permit {
        None if only_read => Some(limits.acquire(RequestClass::Large)?),
        taken => taken,
    };
    let encoded = run_blocking(encode).await.ok_or(STOPPED)?;
    Ok(encoded.track(limits, only_read)?)
}

fn encode_long<C: Codec, M>(codec: C, mut message: M) -> EncodedResponse
where
    M: prost::Message + Serialize + 'static,
{
    let len = message.encoded_len();
    if len > WHOLE_BYTES_MAX
        && let Some(response) = take_with_keys(&mut message)
    {
        return codec.encode_long(response, len);
    }
    codec.encode(&message).into()
}

/// Takes a response of a type that has lists of keys.
fn take_with_keys(message: &mut dyn Any) -> Option<Response> {
    if let Some(range) = message.downcast_mut() {
        return Some(Response::ResponseRange(mem::take(range)));
    }
    if let Some(delete) = message.downcast_mut() {
        return Some(Response::ResponseDeleteRange(mem::take(delete)));
    }
    message.downcast_mut().map(|txn| Response::ResponseTxn(mem::take(txn)))
}

/// Returns the number of keys in a response. Long ones are recognized by it, because computing their encoded
/// size takes long.
#[inline]
fn keys_in<M: Any>(message: &M) -> usize {
    let message: &dyn Any = message; // the type is known at compile time, so the unused branches are removed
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
    use bytes::Bytes;

    use super::*;
    use crate::{
        http::v3::{error::TOO_MANY_REQUESTS, pb::etcdserverpb::AuthenticateResponse},
        service::limits::LimitsConfig,
    };

    /// Encodes messages without framing.
    #[derive(Clone, Copy)]
    struct Protobuf;

    impl Codec for Protobuf {
        fn decode<M: prost::Message + Default + serde::de::DeserializeOwned>(
            self,
            bytes: Bytes,
        ) -> Result<M, RpcError> {
            Ok(M::decode(bytes).expect("a valid message"))
        }

        fn encode<M: prost::Message + serde::Serialize>(self, message: &M) -> Bytes {
            message.encode_to_vec().into()
        }

        fn encode_long(self, _: Response, _: usize) -> EncodedResponse {
            unreachable!("no response of these tests has keys")
        }
    }

    async fn encoded(
        limits: &Limits,
        outcome: impl Into<WithPermit<AuthenticateResponse>>,
        only_read: bool,
    ) -> Result<usize, RpcError> {
        let codec = Protobuf;
        match encode(limits, codec, outcome.into(), only_read) {
            Encoded::Now(encoded) => encoded,
            Encoded::Later(future) => future.await,
        }
        .map(|response| match response {
            EncodedResponse::Whole(bytes) => bytes.len(),
            EncodedResponse::Pieces(pieces) => pieces.message_len,
        })
    }

    fn response(len: usize) -> AuthenticateResponse {
        AuthenticateResponse { token: "t".repeat(len), ..AuthenticateResponse::default() }
    }

    #[actix::test]
    async fn only_responses_of_reads_are_refused() {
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

    /// A long read does not fail for lack of a permit when its response is encoded.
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
