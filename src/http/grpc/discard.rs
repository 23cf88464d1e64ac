//! Discards the rest of a request that has been answered early.
//!
//! h2 resets a stream that is dropped before the client has ended it, and closes the connection after
//! too many resets. curl 7.88 reports such a reset instead of the response.

use std::time::Duration;

use h2::RecvStream;
use http::{HeaderMap, header::CONTENT_LENGTH};
use tokio::time::timeout;

/// How much is discarded beyond the announced length.
const EXCESS_BYTES_MAX: usize = 64 << 10;
const TIME_MAX: Duration = Duration::from_secs(5);
/// More than a client can send before it sees the response.
const UNDECLARED_LEN: usize = 1 << 20;

/// Returns how much to discard of a plain HTTP request with these headers.
pub fn expected_len(headers: &HeaderMap) -> usize {
    let declared = headers.get(CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    declared.unwrap_or(UNDECLARED_LEN)
}

/// Reads `body` until the client ends it, or until a limit is reached.
pub async fn discard(body: &mut RecvStream, announced_len: usize) {
    let bytes_max = announced_len.saturating_add(EXCESS_BYTES_MAX);
    let discard = async {
        let mut discarded = 0;
        while let Some(Ok(chunk)) = body.data().await {
            _ = body.flow_control().release_capacity(chunk.len());
            discarded += chunk.len();
            if discarded > bytes_max {
                break;
            }
        }
    };
    _ = timeout(TIME_MAX, discard).await;
}
