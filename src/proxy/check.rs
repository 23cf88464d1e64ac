//! The health check that the proxy and the gateway run against each endpoint.
//!
//! A check keeps its connection, also while a response is overdue, because a member that rejects new
//! connections still serves those that it has.

use std::{fmt::Display, io, pin::pin, time::Duration};

use actix_http::ResponseHead;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};

use super::{
    connection::{Connection, is_closed_by_peer},
    endpoint::{Endpoint, Endpoints},
    health::{CHECK_INTERVAL, Health},
};

/// The route. A `CORRUPT` alarm would fail it on all members, so that is excluded.
const READY_PATH: &str = "/readyz?exclude=data_corruption";
/// Each period of this length without a response counts as a failed check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Replaces that period after two failures, so that clients move as soon as an election has ended.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(250);
/// When a check gives up its connection. Without a leader, etcd responds after seven seconds.
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum size of a response to a check.
pub const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The result of a check.
#[derive(Debug)]
pub struct Finding {
    health: Health,
    reason: String,
}

impl Finding {
    pub const READY: Finding = Finding { health: Health::Ready, reason: String::new() };

    pub fn new(health: Health, reason: impl Display) -> Finding {
        Finding { health, reason: reason.to_string() }
    }

    /// Judges a response from [`ask`]. A server without the route, such as etcd 3.4, counts as ready.
    pub fn of_response(head: &ResponseHead, body: &[u8]) -> Finding {
        if !head.status.is_server_error() {
            return Finding::READY;
        }
        let text = String::from_utf8_lossy(&body[..body.len().min(1024)]);
        let failed_check = text.lines().find_map(|line| line.strip_prefix("[-]"));
        Finding::new(Health::Unready, failed_check.map_or(head.status.to_string(), str::to_owned))
    }

    /// Judges the failure of a new connection.
    pub fn of_error(error: &io::Error) -> Finding {
        Finding::new(if is_closed_by_peer(error) { Health::Full } else { Health::Silent }, error)
    }
}

/// Asks an endpoint whether it is ready. `headers` are complete lines.
pub async fn ask(
    connection: &mut Connection,
    endpoint: &Endpoint,
    headers: &str,
) -> io::Result<(ResponseHead, Bytes)> {
    connection.get(&endpoint.host, READY_PATH, headers, RESPONSE_BYTES_MAX).await
}

/// Runs `check` again and again, and records its results. Never returns.
pub async fn monitor(
    endpoints: &Endpoints,
    endpoint: &Endpoint,
    mut check: impl AsyncFnMut() -> Finding,
) {
    loop {
        let (started, mut running) = (Instant::now(), pin!(check()));
        while started.elapsed() < CHECK_TIME_MAX {
            let is_overdue = started.elapsed() >= 2 * CHECK_TIMEOUT;
            let limit = if is_overdue { OVERDUE_INTERVAL } else { CHECK_TIMEOUT };
            if let Ok(Finding { health, reason }) = timeout(limit, &mut running).await {
                endpoints.record_check(endpoint, health, &reason);
                sleep(CHECK_INTERVAL).await;
                break;
            }
            endpoints.record_check(endpoint, Health::Silent, "no response within a second");
        }
    }
}
