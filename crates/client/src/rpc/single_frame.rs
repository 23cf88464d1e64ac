//! Sends a unary request's message and its end-of-stream flag in a single HTTP/2 frame.
//!
//! Otherwise the flag follows in a separate frame. A server that responds before that frame arrives
//! resets the stream, and closes the connection after about a thousand such resets.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use tonic::body::Body;
use tower_service::Service;

use super::connection::{BoxError, Connection};

/// A channel for unary RPCs only: it would buffer a stream's messages until the stream ends.
#[derive(Clone)]
pub(super) struct SingleFrameChannel(pub Connection);

impl Service<Request<Body>> for SingleFrameChannel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The clone is not ready yet, unlike the original.
        let clone = self.0.clone();
        let mut channel = std::mem::replace(&mut self.0, clone);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let message = Full::new(body.collect().await?.to_bytes());
            channel.call(Request::from_parts(head, Body::new(message))).await
        })
    }
}
