//! Opens the response streams of a [`Client`].

use std::{
    hash::{BuildHasher as _, RandomState},
    process,
    sync::LazyLock,
};

use callboard_common::activity::PROCESS_METADATA;
use futures_util::Stream;
use http::uri::PathAndQuery;
use tonic::{
    Response, Streaming,
    client::Grpc,
    metadata::{Ascii, MetadataValue},
};
use tonic_prost::ProstCodec;

use super::{Client, with_metadata};
use crate::rpc::{
    RpcError,
    api::StreamRpc,
    server_error::ServerErrorKind,
    staleness::{self, Leaderless},
};

/// Lets the members count the watches of this process once, whichever connections they use.
static PROCESS_ID: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(process::id()));

impl Client {
    /// Returns the random number by which the members recognize this process.
    pub fn process_id() -> u64 {
        *PROCESS_ID
    }

    /// Opens a response stream on the current endpoint or the next reachable one.
    pub async fn stream<R: StreamRpc>(
        &self,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<R::Response>, RpcError> {
        self.stream_from(self.select_endpoint().await?, requests).await
    }

    /// Opens a response stream on one endpoint.
    pub async fn stream_from<R: StreamRpc>(
        &self,
        endpoint: &str,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<R::Response>, RpcError> {
        let token = self.token(endpoint, Leaderless::Wait).await?;
        let leaderless = Leaderless::reject_if(R::NEEDS_LEADER);
        Ok(self.open_stream(endpoint, requests, token, leaderless).await?.into_inner())
    }

    /// Like [`stream_from`](Self::stream_from), but applies `--max-stale` as a last resort. Also
    /// returns whether the stream is stale, in which case the member ends it after a few seconds.
    pub async fn possibly_stale_stream<R: StreamRpc>(
        &self,
        endpoint: &str,
        requests: impl Stream<Item = R> + Send + 'static,
        is_last_resort: bool,
    ) -> Result<(Streaming<R::Response>, bool), RpcError> {
        let Some(leaderless) = self.staleness.mode(is_last_resort) else {
            return Ok((self.stream_from(endpoint, requests).await?, false));
        };
        let response = async {
            let token = self.token(endpoint, leaderless).await?;
            self.open_stream(endpoint, requests, token, leaderless).await
        };
        let response = response.await.inspect_err(|error| {
            if is_last_resort && error.is(ServerErrorKind::NoLeader) {
                self.staleness.rejected(endpoint);
            }
        })?;
        let age = staleness::age_in(response.metadata());
        self.staleness.served(endpoint, age);
        Ok((response.into_inner(), age.is_some()))
    }

    /// Like [`stream_from`](Self::stream_from), but prefers a token that may be outdated to a login.
    pub async fn stream_with_last_token<R: StreamRpc>(
        &self,
        endpoint: &str,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<R::Response>, RpcError> {
        let token = self.last_token.borrow().clone();
        let leaderless = Leaderless::reject_if(R::NEEDS_LEADER);
        match token {
            Some(_) => {
                Ok(self.open_stream(endpoint, requests, token, leaderless).await?.into_inner())
            }
            None => self.stream_from(endpoint, requests).await,
        }
    }

    async fn open_stream<R: StreamRpc>(
        &self,
        endpoint: &str,
        requests: impl Stream<Item = R> + Send + 'static,
        token: Option<MetadataValue<Ascii>>,
        leaderless: Leaderless,
    ) -> Result<Response<Streaming<R::Response>>, RpcError> {
        let connection = self.ready_connection(endpoint).await?;
        let bytes_max = Some(self.response_bytes_max).filter(|&bytes| bytes > 0);
        let mut grpc =
            Grpc::new(connection).max_decoding_message_size(bytes_max.unwrap_or(usize::MAX));
        let path = PathAndQuery::from_static(R::PATH);
        let codec = ProstCodec::<R, R::Response>::default();
        let mut request = with_metadata(requests, token, leaderless);
        request.metadata_mut().insert(PROCESS_METADATA, (*PROCESS_ID).into());
        let response = grpc.streaming(request, path, codec).await;
        response.map_err(|status| self.failed(endpoint, &status))
    }
}
