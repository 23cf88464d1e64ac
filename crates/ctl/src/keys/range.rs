//! Key ranges and paginated reads, so that no command has to hold a whole range in memory.

use std::ffi::OsString;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    rpc::api::etcdserverpb::{
        RangeRequest, RangeResponse,
        range_request::{SortOrder, SortTarget},
    },
};
use prost::Message as _;

use crate::keys::readable::ReadableKeys;

/// The range end that selects all keys from the start key onward.
pub const NO_END: Bytes = Bytes::from_static(&[0]);

/// The number of keys in the first page. Their sizes determine the size of the next page.
const FIRST_PAGE_KEYS: i64 = 100;
/// The maximum number of keys per page.
const PAGE_KEYS_MAX: i64 = 100_000;
/// The target page size.
const PAGE_BYTES: i64 = 4 << 20;

/// Returns the first key after all keys that start with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|&byte| byte != 0xff) {
        None => NO_END,
        Some(last) => {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            end.into()
        }
    }
}

/// Returns the key and range end for a command's arguments: a key, a key and a range end, or a key
/// with `--prefix` or `--from-key`.
pub fn from_arguments(
    keys: &[OsString],
    is_prefix: bool,
    is_from_key: bool,
) -> Result<(Bytes, Bytes), CommandError> {
    if is_prefix && is_from_key {
        return Err(CommandError::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    if keys.len() > 1 && (is_prefix || is_from_key) {
        return Err(CommandError::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ));
    }
    let bytes = |index: usize| keys.get(index).map_or_default(to_bytes);
    let (key, end) = match (bytes(0), bytes(1)) {
        (key, _) if is_from_key => (key, NO_END),
        (key, _) if is_prefix => (key.clone(), prefix_end(&key)),
        range => range,
    };
    // An empty key means "from the first key" here, but the server rejects it.
    let is_from_start = key.is_empty() && (is_prefix || is_from_key);
    Ok((if is_from_start { Bytes::from_static(&[0]) } else { key }, end))
}

/// Reads a range in pages, all at the same revision. Count-only requests and ranges not in key
/// order are read as a single page.
pub struct Pages<'a> {
    context: &'a Context,
    /// The request for the next page. Its limit is the number of keys that the caller still wants,
    /// 0 for all.
    request: RangeRequest,
    page_keys: i64,
    is_finished: bool,
    readable: ReadableKeys,
}

impl Pages<'_> {
    /// Prepares to read the range of `request`.
    pub fn new(context: &Context, request: RangeRequest) -> Pages<'_> {
        let readable = ReadableKeys::default();
        Pages { context, request, page_keys: FIRST_PAGE_KEYS, is_finished: false, readable }
    }

    /// Skips the keys outside `readable`.
    #[must_use]
    pub fn within(self, readable: &ReadableKeys) -> Self {
        Pages { readable: readable.clone(), ..self }
    }

    /// Whether the last page has been returned.
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Returns the next page, or `None` after the last one. The first page is returned even if it
    /// is empty, and its `count` covers the whole range. `more` indicates whether keys follow the
    /// page, including keys beyond the limit.
    pub async fn next(&mut self) -> Result<Option<RangeResponse>, CommandError> {
        if self.is_finished {
            return Ok(None);
        }
        let is_paged = is_in_key_order(&self.request) && !self.request.range_end.is_empty();
        let limit = self.request.limit;
        let mut request = self.request.clone();
        if is_paged && (limit == 0 || limit > self.page_keys) {
            request.limit = self.page_keys;
        }
        let response = self.readable.read(self.context, request).await?;
        let count = response.kvs.len() as i64;
        self.is_finished = !is_paged || !response.more || count == limit;
        if let (false, Some(last)) = (self.is_finished, response.kvs.last()) {
            self.request.key = [&last.key[..], &[0]].concat().into();
            if self.request.revision <= 0 {
                self.request.revision =
                    response.header.as_ref().map_or(0, |header| header.revision);
            }
            self.request.limit -= count.min(limit);
            self.page_keys = next_page_keys(count, response.encoded_len() as i64);
        }
        Ok(Some(response))
    }

    /// Skips the remaining pages.
    pub fn finish(&mut self) {
        self.is_finished = true;
    }
}

/// Whether the server returns the range in the order of keys.
fn is_in_key_order(request: &RangeRequest) -> bool {
    !request.count_only
        && request.sort_target() == SortTarget::Key
        && request.sort_order() != SortOrder::Descend
}

/// Returns how many keys to request after a page of `keys` keys totaling `bytes` bytes.
fn next_page_keys(keys: i64, bytes: i64) -> i64 {
    (PAGE_BYTES * keys / bytes.max(1)).clamp(1, PAGE_KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_prefix_is_the_next_key_that_does_not_start_with_it() {
        for (prefix, end) in
            [(&b"ab"[..], &b"ac"[..]), (b"a\xff\xff", b"b"), (b"\xff", b"\0"), (b"", b"\0")]
        {
            assert_eq!(prefix_end(prefix), end);
        }
    }

    #[test]
    fn pages_have_about_the_same_size() {
        assert_eq!(next_page_keys(100, 100 << 20), 4);
        assert_eq!(next_page_keys(100, 100 << 10), 4096);
        assert_eq!(next_page_keys(100, 800), PAGE_KEYS_MAX);
        assert_eq!(next_page_keys(1, 5 << 20), 1);
    }
}
