//! A cursor that reads a range one key at a time and can skip parts of it.

use std::collections::VecDeque;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};

use crate::keys::{
    range::{NO_END, Pages, prefix_end},
    readable::ReadableKeys,
};

/// A position in a range. All keys are read at the revision of the first page.
pub struct Cursor<'a> {
    context: &'a Context,
    /// The request for the whole range.
    request: RangeRequest,
    pages: Pages<'a>,
    page: VecDeque<KeyValue>,
    /// The number of keys from the position to the end of the range, if it is known.
    keys_left: Option<u64>,
    readable: ReadableKeys,
}

impl<'a> Cursor<'a> {
    /// Starts at the first key of a range, which must be in key order.
    pub fn new(context: &'a Context, request: RangeRequest) -> Cursor<'a> {
        let pages = Pages::new(context, request.clone());
        let readable = ReadableKeys::default();
        Cursor { context, request, pages, page: VecDeque::new(), keys_left: None, readable }
    }

    /// Skips the keys outside `readable`.
    #[must_use]
    pub fn within(self, readable: &ReadableKeys) -> Cursor<'a> {
        Cursor { pages: self.pages.within(readable), readable: readable.clone(), ..self }
    }

    /// Returns the keys that the cursor is restricted to.
    pub fn readable(&self) -> &ReadableKeys {
        &self.readable
    }

    /// Returns the read revision, or 0 before the first read.
    pub fn revision(&self) -> i64 {
        self.request.revision
    }

    /// Returns the key at the position, or `None` at the end.
    pub async fn peek(&mut self) -> Result<Option<&KeyValue>, CommandError> {
        while self.page.is_empty() {
            let Some(response) = self.pages.next().await? else {
                self.keys_left = Some(0);
                return Ok(None);
            };
            if self.request.revision <= 0 {
                self.request.revision =
                    response.header.as_ref().map_or(0, |header| header.revision);
            }
            self.keys_left = Some(response.count as u64);
            self.page = response.kvs.into();
        }
        Ok(self.page.front())
    }

    /// Returns the current key and advances the cursor.
    pub async fn next(&mut self) -> Result<Option<KeyValue>, CommandError> {
        self.peek().await?;
        let key = self.page.pop_front();
        if key.is_some() {
            self.keys_left = self.keys_left.map(|keys| keys.saturating_sub(1));
        }
        Ok(key)
    }

    /// Returns the number of keys from the position to the end of the range.
    pub async fn keys_left(&mut self) -> Result<u64, CommandError> {
        if self.keys_left.is_none() {
            self.peek().await?;
        }
        Ok(self.keys_left.unwrap_or_default())
    }

    /// Skips all keys that start with `prefix`. The cursor must be positioned at them.
    pub async fn skip_prefix(&mut self, prefix: &[u8]) -> Result<(), CommandError> {
        self.peek().await?;
        let skipped = self.page.partition_point(|kv| kv.key.starts_with(prefix));
        self.page.drain(..skipped);
        let keys_left = self.keys_left.unwrap_or_default().saturating_sub(skipped as u64);
        self.keys_left = Some(keys_left);
        if self.page.is_empty() && keys_left > 0 {
            self.seek(prefix_end(prefix));
        }
        Ok(())
    }

    /// Returns the first key past `prefix` and the number of keys from there to the end of the
    /// range, without moving the cursor.
    pub async fn peek_after(
        &mut self,
        prefix: &[u8],
    ) -> Result<(Option<Bytes>, u64), CommandError> {
        self.peek().await?;
        let skipped = self.page.partition_point(|kv| kv.key.starts_with(prefix));
        let keys_left = self.keys_left.unwrap_or_default().saturating_sub(skipped as u64);
        if let Some(next) = self.page.get(skipped) {
            return Ok((Some(next.key.clone()), keys_left));
        }
        let key = prefix_end(prefix);
        if keys_left == 0 || !self.is_in_range(&key) {
            return Ok((None, 0));
        }
        let request = RangeRequest { key, limit: 1, keys_only: true, ..self.request.clone() };
        let response = self.readable.read(self.context, request).await?;
        Ok((response.kvs.into_iter().next().map(|kv| kv.key), response.count as u64))
    }

    /// Seeks to the first key at or after `key`. All loaded keys precede it.
    fn seek(&mut self, key: Bytes) {
        if self.is_in_range(&key) {
            let request = RangeRequest { key, ..self.request.clone() };
            self.pages = Pages::new(self.context, request).within(&self.readable);
            self.keys_left = None;
        } else {
            self.pages.finish();
            self.keys_left = Some(0);
        }
    }

    /// Whether `key`, the end of a prefix, is before the end of the range.
    fn is_in_range(&self, key: &Bytes) -> bool {
        *key != NO_END && (self.request.range_end == NO_END || *key < self.request.range_end)
    }
}
