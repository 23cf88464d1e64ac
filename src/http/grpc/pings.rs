//! Detects pings in a connection's byte stream and decides whether the client pings too often. The
//! code is pure: the caller supplies the time.
//!
//! The policy matches grpc-go, which clients expect: a ping that follows the previous one too soon
//! is a strike, and the third strike closes the connection. Sending any data to the client resets
//! the count.

use std::time::Duration;

/// Number of strikes tolerated.
const STRIKES_MAX: u32 = 2;
/// Minimum ping interval while no calls are in flight.
const IDLE_INTERVAL_MIN: Duration = Duration::from_hours(2);

/// Counts the strikes of one connection.
#[derive(Debug)]
pub struct PingPolicy {
    /// Minimum ping interval while calls are in flight (`--grpc-keepalive-min-time`).
    interval_min: Duration,
    last: Option<Duration>,
    strikes: u32,
    has_sent_data: bool,
}

impl PingPolicy {
    /// Creates a policy with no strikes. `interval_min` is `--grpc-keepalive-min-time`.
    pub fn new(interval_min: Duration) -> PingPolicy {
        PingPolicy { interval_min, last: None, strikes: 0, has_sent_data: false }
    }

    /// Records that a DATA or HEADERS frame was sent, which resets the strikes.
    pub fn data_sent(&mut self) {
        self.has_sent_data = true;
    }

    /// Records a ping at `at`, measured from when the connection was opened. Returns whether the
    /// connection must be closed.
    pub fn is_excessive(&mut self, at: Duration, has_calls: bool) -> bool {
        let last = self.last.replace(at);
        if std::mem::take(&mut self.has_sent_data) {
            self.strikes = 0;
            return false;
        }
        let interval_min = if has_calls { self.interval_min } else { IDLE_INTERVAL_MIN };
        if last.is_some_and(|last| last + interval_min > at) {
            self.strikes += 1;
        }
        self.strikes > STRIKES_MAX
    }
}

/// The kinds of HTTP/2 frames that matter for pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// DATA or HEADERS.
    Data,
    /// PING that requests a response.
    Ping,
    /// Any other frame.
    Other,
}

/// The length of a frame's header.
pub const HEAD_BYTES: usize = 9;

/// Finds frame headers in one direction of a connection's byte stream.
#[derive(Debug)]
pub struct FrameScanner {
    head: [u8; HEAD_BYTES],
    head_len: usize,
    /// Bytes left until the next header.
    skip: usize,
}

impl FrameScanner {
    /// Expects the first frame after `skip` bytes.
    pub fn starting_after(skip: usize) -> FrameScanner {
        FrameScanner { head: [0; HEAD_BYTES], head_len: 0, skip }
    }

    /// Whether the bytes scanned so far end on a frame boundary.
    pub fn is_between_frames(&self) -> bool {
        self.head_len == 0 && self.skip == 0
    }

    /// Scans the next bytes. Calls `on_frame` for each header that ends within them, passing its
    /// end offset.
    pub fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(FrameKind, usize)) {
        let all = bytes.len();
        while !bytes.is_empty() {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let taken = (HEAD_BYTES - self.head_len).min(bytes.len());
            self.head[self.head_len..self.head_len + taken].copy_from_slice(&bytes[..taken]);
            self.head_len += taken;
            bytes = &bytes[taken..];
            if self.head_len == HEAD_BYTES {
                let [a, b, c, kind, flags, ..] = self.head;
                self.skip = u32::from_be_bytes([0, a, b, c]) as usize;
                self.head_len = 0;
                let frame = match (kind, flags & 1) {
                    (0 | 1, _) => FrameKind::Data,
                    (6, 0) => FrameKind::Ping,
                    _ => FrameKind::Other,
                };
                on_frame(frame, all - bytes.len());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_third_strike_ends_the_connection() {
        let secs = Duration::from_secs;
        let play = |pings: &[(u64, bool, bool)]| {
            let mut rule = PingPolicy::new(secs(5));
            let out = pings.iter().map(|&(at, has_calls, sent_before)| {
                if sent_before {
                    rule.data_sent();
                }
                rule.is_excessive(secs(at), has_calls)
            });
            out.collect::<Vec<bool>>()
        };
        let busy = |at| (at, true, false);
        assert_eq!(play(&[busy(0), busy(1), busy(2), busy(3)]), [false, false, false, true]);
        assert!(!play(&[0, 5, 10, 15, 20].map(busy)).contains(&true), "polite");
        assert!(!play(&[0, 1, 2, 8, 14].map(busy)).contains(&true), "two strikes");
        let idle = |at| (at, false, false);
        assert!(play(&[0, 60, 120, 180].map(idle))[3], "too frequent for an idle client");
        assert!(!play(&[0, 7200, 14_400, 21_600].map(idle)).contains(&true));
        assert!(
            !play(&[busy(0), busy(1), busy(2), (3, true, true), busy(4), busy(5)]).contains(&true),
            "forgiven"
        );
    }

    #[test]
    fn frames_are_found_in_chunks_of_any_size() {
        let frame = |len: usize, kind: u8, flags: u8| {
            let mut bytes = vec![0, 0, len as u8, kind, flags, 0, 0, 0, 1];
            bytes.extend(vec![6; len]);
            bytes
        };
        let input = [
            vec![6; 24],
            frame(0, 4, 0),
            frame(8, 6, 0),
            frame(8, 6, 1),
            frame(30, 0, 1),
            frame(12, 1, 4),
            frame(4, 8, 0),
        ]
        .concat();
        let expected = [
            FrameKind::Other,
            FrameKind::Ping,
            FrameKind::Other,
            FrameKind::Data,
            FrameKind::Data,
            FrameKind::Other,
        ];
        for size in 1..=input.len() {
            let mut frames = FrameScanner::starting_after(24);
            let mut found = Vec::new();
            for piece in input.chunks(size) {
                frames.scan(piece, |frame, _| found.push(frame));
            }
            assert_eq!(found, expected, "in chunks of {size}");
            assert!(frames.is_between_frames());
        }
    }
}
