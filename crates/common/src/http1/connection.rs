//! One HTTP/1.1 client connection, and the task that drives it.

use std::{error::Error, io};

use bytes::Bytes;
use http::{Request, Response};
use hyper::{
    body::{Body, Incoming},
    client::conn::{
        TrySendError,
        http1::{Builder, SendRequest},
    },
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::AbortHandle,
};

/// A client connection that sends requests with bodies of type `B`, one at a time.
///
/// Dropping it closes the connection, so keep it until the response body has been read.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    /// `None` after [`Connection::detach`].
    task: Option<AbortHandle>,
}

impl<B> Connection<B>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    /// Starts HTTP/1.1 on a connected stream.
    pub async fn open<S>(stream: S) -> hyper::Result<Connection<B>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Connection::open_with(&Builder::new(), stream).await
    }

    /// Starts HTTP/1.1 on a connected stream, with the protocol options of `builder`.
    pub async fn open_with<S>(builder: &Builder, stream: S) -> hyper::Result<Connection<B>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        // The task's result is not needed: the request in flight gets the same error.
        let task = tokio::spawn(connection.with_upgrades()).abort_handle();
        Ok(Connection { sender, task: Some(task) })
    }

    /// Sends a request and waits for the head of the response.
    pub async fn send(&mut self, request: Request<B>) -> hyper::Result<Response<Incoming>> {
        self.sender.send_request(request).await
    }

    /// Like [`Connection::send`], but on error returns the request if none of it was sent.
    #[expect(clippy::result_large_err, reason = "the error holds the request")]
    pub async fn try_send(
        &mut self,
        request: Request<B>,
    ) -> Result<Response<Incoming>, TrySendError<Request<B>>> {
        self.sender.try_send_request(request).await
    }

    /// Waits until the connection can take another request. Fails if it is closed.
    pub async fn ready(&mut self) -> hyper::Result<()> {
        self.sender.ready().await
    }

    /// Whether the connection can take a request now.
    pub fn is_ready(&self) -> bool {
        self.sender.is_ready()
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Lets the exchange in flight finish in the background. The connection closes afterwards.
    pub fn detach(mut self) {
        self.task = None;
    }
}

impl<B> Drop for Connection<B> {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// Takes back the stream of a connection after a successful upgrade or `CONNECT`. Also returns the
/// bytes that were read past the head of the response.
///
/// `S` must be the type that the [`Connection`] was opened with, and the connection must not be
/// dropped before this returns.
pub async fn upgraded_stream<S>(response: Response<Incoming>) -> io::Result<(S, Bytes)>
where
    S: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let upgraded = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
    let parts = upgraded.downcast::<TokioIo<S>>();
    let parts = parts.map_err(|_| io::Error::other("the upgraded stream has another type"))?;
    Ok((parts.io.into_inner(), parts.read_buf))
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Empty};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;

    /// Sends a request and responds with `head`. Returns the server's end of the stream last.
    async fn exchange(head: &str) -> (Connection<Empty<Bytes>>, Response<Incoming>, DuplexStream) {
        let (client, mut server) = duplex(1024);
        let mut connection = Connection::open(client).await.unwrap();
        let respond = async {
            assert_ne!(server.read(&mut [0; 1024]).await.unwrap(), 0);
            server.write_all(head.as_bytes()).await.unwrap();
        };
        let (response, ()) = tokio::join!(connection.send(Request::new(Empty::new())), respond);
        (connection, response.unwrap(), server)
    }

    const HALF_A_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na";

    #[tokio::test]
    async fn dropping_closes_the_stream_during_a_response() {
        let (connection, _response, mut server) = exchange(HALF_A_RESPONSE).await;
        drop(connection);
        assert_eq!(server.read(&mut [0; 1]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_detached_connection_finishes_the_response() {
        let (connection, response, mut server) = exchange(HALF_A_RESPONSE).await;
        connection.detach();
        server.write_all(b"b").await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "ab");
    }

    #[tokio::test]
    async fn an_upgrade_returns_the_stream_and_the_bytes_read_ahead() {
        let head = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: test\r\n\r\nearly";
        let (connection, response, mut server) = exchange(head).await;
        let (mut stream, early) = upgraded_stream::<DuplexStream>(response).await.unwrap();
        drop(connection);
        server.write_u8(7).await.unwrap();
        assert_eq!((&early[..], stream.read_u8().await.unwrap()), (&b"early"[..], 7));
    }
}
