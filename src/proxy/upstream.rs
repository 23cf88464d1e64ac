//! Sends a request to one endpoint over pooled connections.
//!
//! Errors indicate whether the endpoint may have received the request, so that callers never send a
//! write twice.

use std::{
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use actix_http::{Method, ResponseHead, body::BodySize};
use bytes::Bytes;
use tokio::time::{Sleep, sleep};

use super::{
    Worker,
    connection::{abandoned, body_size, is_closed_by_peer},
    director::OpenError,
    endpoint::Endpoint,
    headers,
    pool::PooledConnection,
    request::UpstreamRequest,
    waiting::Waiting,
};
use crate::memory::paced_reader::narrow_receive_buffer;

/// Why an endpoint did not respond.
#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    /// The endpoint did not receive the request.
    #[error("cannot connect: {0}")]
    NotSent(#[from] OpenError),
    /// The endpoint may have received the request.
    #[error("no response: {0}")]
    NoResponse(io::Error),
}

/// A response whose head has arrived.
pub struct UpstreamResponse {
    /// The status, and the headers for the client.
    pub head: ResponseHead,
    pub body: UpstreamBody,
}

/// The body of an endpoint's response.
pub enum UpstreamBody {
    Whole(Bytes),
    Arriving(ArrivingBody),
}

/// Sends a request to an endpoint, over an idle connection or a new one.
pub async fn send(
    worker: &Rc<Worker>,
    endpoint: &Arc<Endpoint>,
    request: &UpstreamRequest,
) -> Result<UpstreamResponse, UpstreamError> {
    let (moving, is_watch) = (endpoint.moving(), request.waiting != Waiting::No);
    let mut idle = worker.pool.take(endpoint, is_watch);
    loop {
        let is_reused = idle.is_some();
        let connection = if let Some(connection) = idle.take() {
            connection
        } else {
            tokio::select! {
                // Boxed, so that it does not enlarge the future of every request.
                opened = Box::pin(open(worker, endpoint, is_watch)) => opened?,
                () = moving.triggered() => return Err(OpenError::from(abandoned()).into()),
            }
        };
        let result = tokio::select! {
            biased;
            result = exchange(worker, connection, request) => result,
            () = moving.triggered(), if request.is_repeatable() => Err(abandoned()),
        };
        match result {
            // The endpoint may have closed the idle connection while the request was on its way.
            Err(error) if is_reused && request.is_repeatable() && is_closed_by_peer(&error) => {}
            result => return result.map_err(UpstreamError::NoResponse),
        }
    }
}

async fn open(
    worker: &Worker,
    endpoint: &Arc<Endpoint>,
    is_watch: bool,
) -> Result<Box<PooledConnection>, OpenError> {
    let receive_buffer = narrow_receive_buffer(&worker.proxy.memory).filter(|_| is_watch);
    let http = worker.proxy.director.open(endpoint, receive_buffer).await?;
    let (endpoint, is_narrow) = (Arc::clone(endpoint), receive_buffer.is_some());
    Ok(Box::new(PooledConnection { http, endpoint, is_narrow }))
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")
}

/// Sends a request and waits for the head of the response.
async fn exchange(
    worker: &Rc<Worker>,
    mut connection: Box<PooledConnection>,
    request: &UpstreamRequest,
) -> io::Result<UpstreamResponse> {
    let (proxy, is_head) = (&worker.proxy, request.method == Method::HEAD);
    let text = request.encode(&connection.endpoint.host, &proxy.director.via);
    let limit = proxy.settings.proxy_read_timeout;
    let mut head = tokio::select! {
        biased;
        head = connection.http.send(&text, &request.body, is_head) => head?,
        () = async { Box::pin(sleep(limit)).await }, if !limit.is_zero() => return Err(timed_out()),
    };
    let size = body_size(&head);
    headers::strip_response(&mut head.headers);
    // The response to `HEAD` states the size of a body that it does not have.
    let whole = connection.http.take_whole_body(size).filter(|_| !is_head);
    let body = if let Some(whole) = whole {
        worker.pool.put(connection);
        UpstreamBody::Whole(whole)
    } else {
        let (connection, worker) = (Some(connection), Rc::clone(worker));
        let mut body = ArrivingBody { size, connection, worker, timeout: None };
        if is_head {
            body.finish();
        }
        UpstreamBody::Arriving(body)
    };
    Ok(UpstreamResponse { head, body })
}

/// A body that is still arriving. Once it is fully read, its connection returns to the pool. If it is
/// dropped earlier, the connection is closed, so that the endpoint stops sending.
pub struct ArrivingBody {
    pub size: BodySize,
    connection: Option<Box<PooledConnection>>,
    worker: Rc<Worker>,
    /// The timer of `proxy-read-timeout`, while waiting for a chunk.
    timeout: Option<Pin<Box<Sleep>>>,
}

impl ArrivingBody {
    fn finish(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.worker.pool.put(connection);
        }
    }

    /// Returns the next chunk, or `None` at the end of the body.
    pub fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Bytes>>> {
        let Some(connection) = &mut self.connection else { return Poll::Ready(Ok(None)) };
        let limit = self.worker.proxy.settings.proxy_read_timeout;
        match connection.http.poll_chunk(cx) {
            Poll::Pending if limit.is_zero() => Poll::Pending,
            Poll::Pending => {
                let timeout = self.timeout.get_or_insert_with(|| Box::pin(sleep(limit)));
                timeout.as_mut().poll(cx).map(|()| Err(timed_out()))
            }
            Poll::Ready(result) => {
                self.timeout = None;
                match result {
                    Ok(Some(_)) => {}
                    Ok(None) => self.finish(),
                    Err(_) => self.connection = None,
                }
                Poll::Ready(result)
            }
        }
    }
}
