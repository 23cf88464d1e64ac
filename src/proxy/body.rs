//! The response body sent to a client.

use std::{
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use actix_http::{
    Response, ResponseHead,
    body::{BodySize, MessageBody},
};
use bytes::Bytes;

use super::upstream::{UpstreamBody, UpstreamResponse};

/// A response to a client of the proxy.
pub type ProxyResponse = Response<ProxyBody>;

type LocalFuture<T> = Pin<Box<dyn Future<Output = io::Result<T>>>>;

/// The body of a response to a client. An error breaks the connection, so that the body does not
/// appear complete.
pub struct ProxyBody {
    content: UpstreamBody,
    /// Replaces `content` once the event of a v2 poll is there.
    event: Option<LocalFuture<UpstreamBody>>,
    /// Completes when a watch must end without an event.
    end: Option<LocalFuture<()>>,
}

impl From<UpstreamBody> for ProxyBody {
    fn from(content: UpstreamBody) -> ProxyBody {
        ProxyBody { content, event: None, end: None }
    }
}

impl ProxyBody {
    pub fn whole(bytes: impl Into<Bytes>) -> ProxyBody {
        UpstreamBody::Whole(bytes.into()).into()
    }

    /// Returns a body that has to wait for its content.
    pub fn deferred(event: impl Future<Output = io::Result<UpstreamBody>> + 'static) -> ProxyBody {
        ProxyBody { event: Some(Box::pin(event)), ..ProxyBody::whole(Bytes::new()) }
    }

    /// Makes a body that waits end with the result of `end`.
    pub fn ending_with(self, end: impl Future<Output = io::Result<()>> + 'static) -> ProxyBody {
        ProxyBody { end: Some(Box::pin(end)), ..self }
    }

    fn poll_content(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        if let Some(event) = &mut self.event {
            let content = ready!(event.as_mut().poll(cx));
            self.event = None;
            self.content = content?;
        }
        match &mut self.content {
            UpstreamBody::Whole(bytes) => {
                Poll::Ready(Ok((!bytes.is_empty()).then(|| mem::take(bytes))))
            }
            UpstreamBody::Arriving(body) => body.poll_chunk(cx),
        }
    }
}

impl MessageBody for ProxyBody {
    type Error = io::Error;

    fn size(&self) -> BodySize {
        match &self.content {
            _ if self.event.is_some() => BodySize::Stream,
            UpstreamBody::Whole(bytes) => BodySize::Sized(bytes.len() as u64),
            UpstreamBody::Arriving(body) => body.size,
        }
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Bytes>>> {
        match (self.poll_content(cx), &mut self.end) {
            (Poll::Ready(chunk), _) => Poll::Ready(chunk.transpose()),
            (Poll::Pending, Some(end)) => end.as_mut().poll(cx).map(|end| end.err().map(Err)),
            (Poll::Pending, None) => Poll::Pending,
        }
    }
}

/// Builds a client's response from an endpoint's.
pub fn from_upstream(UpstreamResponse { mut head, body }: UpstreamResponse) -> ProxyResponse {
    let mut response = Response::with_body(head.status, body.into());
    mem::swap(response.headers_mut(), &mut head.headers);
    response
}

/// Builds a client's response with a copy of a head that several clients get.
pub fn from_shared(head: &ResponseHead, body: ProxyBody) -> ProxyResponse {
    let mut response = Response::with_body(head.status, body);
    for (name, value) in &head.headers {
        response.headers_mut().append(name.clone(), value.clone());
    }
    response
}
