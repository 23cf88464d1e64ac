//! Keeps HTTP caches and compressing proxies from changing results: the `Cache-Control` header of
//! all routes, and the forms in which a client can return an entity tag.

use actix_http::{
    StatusCode,
    header::{self, HeaderMap, HeaderValue},
};

use super::response::ApiResponse;

/// What proxies such as Apache append to the tag of a response that they compress.
const ENCODING_SUFFIXES: [&str; 4] = ["-gzip", "-br", "-deflate", "-zstd"];

/// Forbids reusing a response without asking the member. A cache may store one that it can
/// revalidate, except that of a long poll, whose revalidation would wait for a change.
pub fn set_cache_control(headers: &mut HeaderMap, query: &str) {
    const REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");
    const DISCARD: HeaderValue = HeaderValue::from_static("no-store");
    let may_store = headers.contains_key(header::ETAG) && !query.contains("wait");
    headers.insert(header::CACHE_CONTROL, if may_store { REVALIDATE } else { DISCARD });
}

/// Returns the text between the quotes of an entity tag as the member sent it.
pub fn without_encoding(tag: &str) -> &str {
    ENCODING_SUFFIXES.iter().find_map(|suffix| tag.strip_suffix(suffix)).unwrap_or(tag)
}

/// Like [`without_encoding`], for a tag that may still have its `W/` and its quotes.
pub fn bare_tag(tag: &str) -> &str {
    without_encoding(tag.trim().trim_start_matches("W/").trim_matches('"'))
}

/// Replaces 304 with 204, for a poll whose tag is in the query. To a proxy, such a request is not
/// conditional, and Varnish reports its 304 as a failure of the member.
pub fn avoid_not_modified(response: &mut ApiResponse) {
    if response.status() == StatusCode::NOT_MODIFIED {
        *response.status_mut() = StatusCode::NO_CONTENT;
    }
}
