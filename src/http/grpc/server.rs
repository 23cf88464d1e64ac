//! Runs an HTTP/2 connection: configures its limits and spawns a task per request.
//!
//! All of a connection's tasks run on the same thread. The connection task is woken after the
//! request tasks, and writes everything they sent during one poll as a single batch.

use std::{
    cell::Cell,
    future::poll_fn,
    mem,
    pin::pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use h2::server::{Builder, Connection};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    GrpcContext, bridge, call,
    keepalive::{ConnectionActivity, Keepalive, MonitoredStream, OpenCall},
    metadata::{self, ClientVersion},
    write_buffer::WriteBuffer,
    write_monitor::WriteMonitor,
    zero_copy::TrackedBytes,
};
use crate::{
    published::{PublishedState, Unavailable},
    service::{
        auth::certificate::ClientInfo, limits::Limiter, load::connection::TrackedConnection,
    },
};

/// How long the client may take to send the connection preface and its settings.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The flow control window of a stream, which bounds its unread data.
const STREAM_WINDOW_BYTES: u32 = 128 * 1024;
/// The window of a connection. It grows by the unread data of the requests that wait for a permit,
/// which would otherwise stop all others.
const CONNECTION_WINDOW_BYTES: u32 = 512 * 1024;
/// Maximum unsent data that h2 buffers per stream. Kept small because one write may notify a
/// thousand watch streams simultaneously.
const SEND_BUFFER_BYTES: usize = 32 * 1024;
/// Maximum header list size. Tokens are the largest headers.
const HEAD_BYTES: u32 = 64 * 1024;
/// Hard cap on streams per connection, regardless of `--max-concurrent-streams`, because each
/// stream uses memory.
const STREAMS_MAX: u32 = 1 << 15;

/// Memory budget for the overhead of unread DATA frames, at 256 bytes per frame. Sufficient for a
/// client that sends thousands of small requests concurrently.
const FRAME_OVERHEAD_BYTES: usize = 4 * 1024 * 1024;
/// Maximum number of streams that the client may reset before the server has accepted them, in
/// excess of its other streams. All calls that time out while the member pauses arrive this way.
const PENDING_RESETS_MAX: usize = 10_000;

/// Runs a connection until it is closed.
pub async fn serve<S>(
    io: S,
    from: ClientInfo,
    tracked: Rc<TrackedConnection>,
    context: Rc<GrpcContext>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    if is_last_choice(&context.api.published) {
        Box::pin(tokio::time::sleep(LAST_CHOICE_DELAY)).await;
    }
    let activity = Rc::new(ConnectionActivity::default());
    let (io, is_write_incomplete) = WriteMonitor::new(io);
    let write_buffer = WriteBuffer::new(io);
    let io = MonitoredStream::new(write_buffer.clone(), Rc::clone(&activity), &context.api);
    let handshake = builder(&context).handshake::<_, TrackedBytes>(io);
    activity.is_h2_ready.set(true);
    // Boxed, and borrowed below, so that this future holds the connection's state only once.
    let handshake = Box::pin(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake));
    let mut handshake = tokio::select! {
        handshake = handshake => handshake,
        () = context.stopping() => return,
    };
    let Ok(Ok(connection)) = &mut handshake else { return }; // not an HTTP/2 client, or too slow
    accept_requests(
        connection,
        (write_buffer, is_write_incomplete),
        from,
        tracked,
        context,
        activity,
    )
    .await;
}

/// How long a member that is the last choice delays its handshake. Clients with several endpoints use those that are ready
/// first, and the others give up after two seconds.
const LAST_CHOICE_DELAY: std::time::Duration = std::time::Duration::from_millis(1200);

/// Whether this is a voter that has not caught up since startup, although the others have had a leader.
fn is_last_choice(published: &PublishedState) -> bool {
    published.availability().is(Unavailable::CatchingUp)
        && published.raft.leader_changes.load(std::sync::atomic::Ordering::Relaxed) > 0
        && published.freshness.state().is_stale()
        && !published.is_replica()
}

/// Returns the per-connection stream limit. As in grpc-go, 0 means that no limit is configured.
fn streams_max(setting: u32) -> u32 {
    if setting == 0 { STREAMS_MAX } else { setting.min(STREAMS_MAX) }
}

fn builder(context: &GrpcContext) -> Builder {
    let settings = &context.api.settings;
    let mut builder = Builder::new();
    builder
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(FRAME_OVERHEAD_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEAD_BYTES)
        .max_concurrent_streams(streams_max(settings.max_concurrent_streams))
        .max_pending_accept_reset_streams(PENDING_RESETS_MAX);
    builder
}

/// Accepts requests until the client disconnects. On shutdown, stops accepting requests and returns
/// after the last response.
async fn accept_requests<S>(
    connection: &mut Connection<MonitoredStream<WriteBuffer<S>>, TrackedBytes>,
    (write_buffer, is_write_incomplete): (WriteBuffer<S>, Rc<Cell<bool>>),
    mut from: ClientInfo,
    tracked: Rc<TrackedConnection>,
    context: Rc<GrpcContext>,
    activity: Rc<ConnectionActivity>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let settings = &context.api.settings;
    let mut keepalive = Keepalive::new(connection.ping_pong(), Rc::clone(&activity), settings);
    let mut stopping = pin!(context.stopping());
    let mut is_stopping = false;
    from.watches = Some(Limiter::new(context.api.limits.watches_per_connection()));
    tracked.window_bytes.set(Some(STREAM_WINDOW_BYTES as usize));
    let (mut client_version, mut waiting_bytes) = (None, 0);
    // h2 limits only the resets that it reads in one poll.
    let mut excess_resets = 0_usize;
    poll_fn(|cx| {
        if !is_stopping && (activity.is_released.get() || stopping.as_mut().poll(cx).is_ready()) {
            is_stopping = true;
            connection.graceful_shutdown();
        }
        if keepalive.poll(cx).is_ready() {
            return Poll::Ready(());
        }
        let waiting = tracked.poll_waiting_bytes(cx);
        if mem::replace(&mut waiting_bytes, waiting) != waiting {
            connection.set_target_window_size(CONNECTION_WINDOW_BYTES + waiting as u32);
        }
        loop {
            let accepted = connection.poll_accept(cx);
            if !matches!(accepted, Poll::Ready(Some(Ok(_)))) {
                // End of the poll: flush the buffered writes.
                if let Poll::Ready(Err(_)) = write_buffer.poll_send(cx) {
                    return Poll::Ready(());
                }
                if !is_write_incomplete.take() && accepted.is_pending() {
                    tracked.flushed();
                }
            }
            // On error, h2 has already sent the reason to the client.
            let Some(Ok((request, mut respond))) = ready!(accepted) else { return Poll::Ready(()) };
            let is_reset = respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready();
            if is_reset {
                if excess_resets == PENDING_RESETS_MAX {
                    connection.abrupt_shutdown(h2::Reason::ENHANCE_YOUR_CALM);
                }
                excess_resets += 1;
            } else {
                excess_resets = excess_resets.saturating_sub(1);
            }
            let (open_call, headers) = (OpenCall::new(&activity), request.headers());
            if context.apis.has_grpc() && (metadata::is_grpc(headers) || !context.apis.has_http()) {
                let version =
                    ClientVersion::of(headers, &mut client_version, &context.api.monitoring.grpc);
                call::start(
                    open_call,
                    &context,
                    (&from, &tracked),
                    version,
                    request,
                    respond,
                    is_reset,
                );
            } else if !is_reset {
                let (context, from) = (Rc::clone(&context), (from.clone(), Rc::clone(&tracked)));
                actix::spawn(bridge::handle(open_call, context, from, request, respond));
            }
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_means_the_servers_own_limit() {
        let limits = [0, 1, 100, STREAMS_MAX + 1, u32::MAX].map(streams_max);
        assert_eq!(limits, [STREAMS_MAX, 1, 100, STREAMS_MAX, STREAMS_MAX]);
    }
}
