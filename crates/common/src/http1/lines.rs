//! Reads a response body line by line, as it arrives.

use std::mem;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;

use super::connection::Connection;

/// The unread lines of a response body. Dropping them closes the connection.
pub struct BodyLines {
    body: Incoming,
    unread: Bytes,
    _connection: Connection<Full<Bytes>>,
}

impl BodyLines {
    pub(super) fn new(body: Incoming, connection: Connection<Full<Bytes>>) -> BodyLines {
        BodyLines { body, unread: Bytes::new(), _connection: connection }
    }

    /// Returns the next complete line, or `None` if the body has ended or was interrupted.
    pub async fn next_line(&mut self) -> Option<Bytes> {
        let mut line = Vec::new();
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                line.extend_from_slice(&self.unread.split_to(end + 1));
                return Some(line.into());
            }
            line.extend_from_slice(&mem::take(&mut self.unread));
            self.unread = self.body.frame().await?.ok()?.into_data().unwrap_or_default();
        }
    }
}
