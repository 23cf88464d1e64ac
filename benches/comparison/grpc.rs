//! A gRPC load generator. A task for each connection writes all requests that were started since it
//! last ran with one system call.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    rc::{Rc, Weak},
    task::{Context, Poll, Waker, ready},
};

use bytes::{Buf as _, BufMut as _, BytesMut};
use prost::Message;
use tokio::{io::AsyncReadExt as _, net::TcpStream, task::spawn_local};

use super::http2::{Session, Stream};
use crate::support::http::Socket;

/// The size of the message prefix: the compression flag and the length.
const HEAD_BYTES: usize = 5;
const READ_BYTES: usize = 16 * 1024;

/// A connection that multiplexes any number of concurrent calls. It is closed when its last clone and
/// call are dropped.
#[derive(Clone)]
pub struct Channel(Rc<Shared>);

struct Shared {
    session: RefCell<Session>,
    /// The headers of every gRPC call.
    headers: RefCell<Vec<(&'static str, String)>>,
    /// The connection's task.
    task: Cell<Option<Waker>>,
}

impl Shared {
    /// Changes the session, and has the connection's task write any output.
    fn update<T>(&self, change: impl FnOnce(&mut Session) -> T) -> T {
        let mut session = self.session.borrow_mut();
        let result = change(&mut session);
        if !session.output.is_empty() {
            self.wake();
        }
        result
    }

    fn wake(&self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.wake();
    }
}

impl Channel {
    /// Connects to `address` without TLS.
    pub async fn open(address: SocketAddr) -> Channel {
        let stream = TcpStream::connect(address).await.expect("a connection");
        stream.set_nodelay(true).expect("a socket option");
        Channel::over(stream)
    }

    /// Starts HTTP/2 on an open connection.
    pub fn over(socket: impl Socket) -> Channel {
        let headers = [("content-type", "application/grpc"), ("te", "trailers")];
        let headers = RefCell::new(headers.map(|(name, value)| (name, value.to_owned())).into());
        let shared = Rc::new(Shared { session: Session::new().into(), headers, task: None.into() });
        spawn_local(run_connection(socket, Rc::downgrade(&shared)));
        Channel(shared)
    }

    /// Sends `token` with all further calls.
    pub fn set_token(&self, token: &str) {
        self.0.headers.borrow_mut().push(("token", token.to_owned()));
    }

    /// Calls a unary RPC.
    pub async fn call<R: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<R, String> {
        let mut call = self.start(path);
        call.send(request, true);
        let response = call.receive().await?.ok_or("no response")?;
        match call.receive::<R>().await? {
            None => Ok(response),
            Some(_) => Err("two responses".to_owned()),
        }
    }

    /// Sends a plain HTTP/2 GET request.
    pub fn get(&self, target: &str) -> Call {
        Call {
            id: self.0.update(|session| session.open(target, &[], false)),
            channel: self.clone(),
        }
    }

    /// Starts an RPC.
    pub fn start(&self, path: &str) -> Call {
        let id = self.0.update(|session| session.open(path, &self.0.headers.borrow(), true));
        Call { id, channel: self.clone() }
    }
}

/// Moves bytes between a socket and its session, until one of them ends.
async fn run_connection(mut socket: impl Socket, shared: Weak<Shared>) {
    let mut input = BytesMut::new();
    poll_fn(|cx| {
        let Some(shared) = shared.upgrade() else { return Poll::Ready(()) };
        shared.task.set(Some(cx.waker().clone()));
        let mut session = shared.session.borrow_mut();
        let error = ready!(poll_error(cx, &mut socket, &mut session, &mut input));
        session.fail(error.to_string());
        Poll::Ready(())
    })
    .await;
}

/// Reads and writes as much as the socket allows.
fn poll_error(
    cx: &mut Context<'_>,
    socket: &mut impl Socket,
    session: &mut Session,
    input: &mut BytesMut,
) -> Poll<io::Error> {
    let mut exchange = || {
        loop {
            input.reserve(READ_BYTES);
            match pin!(socket.read_buf(input)).poll(cx)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(_) => session.receive(input).map_err(io::Error::other)?,
                Poll::Pending => break,
            }
        }
        while !session.output.is_empty() {
            let written = ready!(Pin::new(&mut *socket).poll_write(cx, &session.output))?;
            session.output.drain(..written);
        }
        Pin::new(&mut *socket).poll_flush(cx)
    };
    if let Poll::Ready(Err(error)) = exchange() { Poll::Ready(error) } else { Poll::Pending }
}

/// A request in progress. Dropping it cancels the request.
pub struct Call {
    channel: Channel,
    id: u32,
}

impl Call {
    pub fn send(&mut self, message: &impl Message, is_last: bool) {
        let len = message.encoded_len();
        let mut frame = Vec::with_capacity(HEAD_BYTES + len);
        frame.put_u8(0);
        frame.put_u32(len as u32);
        message.encode(&mut frame).expect("room for the message");
        self.channel.0.update(|session| session.send(self.id, frame.into(), is_last));
    }

    /// Waits for the next message. Returns `None` when the call has completed successfully.
    pub async fn receive<R: Message + Default>(&mut self) -> Result<Option<R>, String> {
        self.wait(|stream| {
            let len = stream.body.get(1..HEAD_BYTES).map(|mut head| head.get_u32() as usize);
            if let Some(len) = len.filter(|len| stream.body.len() >= HEAD_BYTES + len) {
                stream.body.advance(HEAD_BYTES);
                let message = R::decode(stream.body.split_to(len).freeze());
                return Some(message.map(Some).map_err(|error| error.to_string()));
            }
            Some(stream.end.clone()?.and_then(|()| match stream.fields.grpc_status {
                Some(0) => Ok(None),
                status => Err(format!("status {status:?}: {}", stream.fields.grpc_message)),
            }))
        })
        .await
    }

    /// Waits for the response head, and returns its HTTP status.
    pub async fn status(&self) -> Result<u16, String> {
        self.wait(|stream| {
            stream.fields.status.map(Ok).or_else(|| stream.end.clone()?.err().map(Err))
        })
        .await
    }

    /// Waits for the whole response body.
    pub async fn body(self) -> Result<BytesMut, String> {
        self.wait(|stream| Some(stream.end.clone()?.map(|()| stream.body.split()))).await
    }

    async fn wait<T>(&self, mut take: impl FnMut(&mut Stream) -> Option<T>) -> T {
        poll_fn(|cx| {
            let mut session = self.channel.0.session.borrow_mut();
            let stream = session.stream(self.id);
            take(stream).map(Poll::Ready).unwrap_or_else(|| {
                stream.reader = Some(cx.waker().clone());
                Poll::Pending
            })
        })
        .await
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.channel.0.update(|session| session.close(self.id));
    }
}
