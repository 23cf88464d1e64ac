//! Paginated JSON listing and deletion of keys by prefix.

use std::collections::BTreeMap;

use actix_http::StatusCode;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use callboard_common::activity::encode_key;

use super::{RestError, RestRequest, keys::set_revision, params::ValueFormat};
use crate::{
    command::{
        CompareResult, CompareTarget, V3Compare, V3DeleteRange, V3Op, V3Range, V3RequestOp, V3Txn,
    },
    http::{
        json,
        response::{self, ApiResponse},
        v3::{error::RpcError, pb::Fields},
    },
    service::{keys::Deletion, sizes},
    storage::{
        mvcc::record::KeyRecord,
        v3::{OpOutcome, V3Outcome},
    },
};

/// A page ends once it reaches this size, even if the client's limit allows more keys.
pub(super) const PAGE_BYTES_MAX: usize = 4 << 20;

impl RestRequest {
    /// Returns the keys in order: `{"revision":…,"keys":[{…}],"next":"/kv?…"}`. If there are more
    /// keys, `next` is the URL of the next page, at the same revision.
    pub(super) async fn list(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&[
            "prefix",
            "limit",
            "after",
            "keys_only",
            "rev",
            "serializable",
            "max_stale",
            "wait",
            "values",
            "ttl",
        ])?;
        let values = self.params.value_format()?;
        self.reject_conditions()?;
        let mut keys = self.keys.clone();
        if let Some(after) = &self.params.after {
            let first_key: Bytes = after.iter().copied().chain([0]).collect();
            keys.key = keys.key.max(first_key);
        }
        let query = V3Range {
            keys,
            limit: self.params.limit,
            revision: self.params.rev,
            keys_only: self.params.keys_only,
            ..V3Range::default()
        };
        let range = self.read_range(query, self.params.serializable).await?;
        let revision = if self.params.rev > 0 { self.params.rev } else { range.revision.0 as i64 };

        let ttls = self.remaining_ttls(range.keys.iter().map(|record| record.lease.0)).await?;

        let size = |record: &KeyRecord| {
            sizes::version(record.key(), record, if range.keys_only { &[] } else { record.value() })
        };
        let len = range.keys.iter().map(size).sum();
        self.api.budgets.read_responses.wait_for_room(self.api.connection(), len).await;
        let mut body = br#"{"revision":"#.to_vec();
        json::push_i64(&mut body, revision);
        body.extend_from_slice(br#","keys":["#);
        let mut written = 0;
        for record in &range.keys {
            if written > 0 {
                body.push(b',');
            }
            body.push(b'{');
            push_key_value(&mut body, &Fields::of(record), values);
            push_ttl(&mut body, &ttls, record.lease.0);
            body.push(b'}');
            written += 1;
            if body.len() >= PAGE_BYTES_MAX {
                break;
            }
        }
        body.push(b']');
        if (range.more || written < range.keys.len())
            && let Some(last) = range.keys[..written].last()
        {
            // The URL needs no JSON escaping, so shell scripts can extract it with sed.
            body.extend_from_slice(br#","next":""#);
            body.extend_from_slice(self.next_page(last, revision).as_bytes());
            body.push(b'"');
        }
        body.extend_from_slice(b"}\n");
        let mut response = response::json(StatusCode::OK, self.track_response(body));
        set_revision(&mut response, range.revision);
        Ok(response)
    }

    fn next_page(&self, last: &KeyRecord, revision: i64) -> String {
        let (key, after) = (encode_key(&self.key), encode_key(last.key()));
        let limit = self.params.limit;
        let base = &self.base_path;
        let mut next =
            format!("{base}/kv?key={key}&prefix&after={after}&rev={revision}&limit={limit}");
        if self.params.keys_only {
            next.push_str("&keys_only");
        }
        next + &self.options_query()
    }

    /// Returns the optional parameters that all pages of a listing share.
    pub(super) fn options_query(&self) -> String {
        let params = &self.params;
        let preview = format!("&preview={}", params.preview);
        let max_stale =
            format!("&max_stale={}", params.max_stale.unwrap_or_default().as_secs_f64());
        let options = [
            (params.max_stale.is_some(), max_stale.as_str()),
            (params.serializable, "&serializable"),
            (params.values == ValueFormat::Text, "&values=text"),
            (params.shows_ttl() == Ok(true), "&ttl"),
            (params.preview > 0, preview.as_str()),
        ];
        options.into_iter().filter_map(|(is_set, text)| is_set.then_some(text)).collect()
    }

    /// Deletes all keys with the prefix and returns the number deleted.
    pub(super) async fn delete_all(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix", "unchanged_since"])?;
        self.reject_conditions()?;
        let delete = V3DeleteRange { keys: self.keys.clone(), prev_kv: false };
        let Deletion { revision, count, .. } = match self.params.unchanged_since {
            Some(since) => self.delete_if_unchanged(delete, since).await?,
            None => self.api.delete_range(&self.caller, self.api.connection(), delete).await?,
        };
        let body = format!("{{\"revision\":{revision},\"deleted\":{count}}}\n");
        let mut response = response::json(StatusCode::OK, body);
        set_revision(&mut response, revision);
        Ok(response)
    }

    /// Deletes a range, unless one of its keys was written after the revision `since`.
    async fn delete_if_unchanged(
        &self,
        delete: V3DeleteRange,
        since: i64,
    ) -> Result<Deletion, RestError> {
        // The transaction names the range twice.
        let range_bytes = sizes::bytes(&delete.keys.key) + sizes::bytes(&delete.keys.range_end);
        self.api.check_size(2 * range_bytes).map_err(RpcError::from)?;
        let is_unchanged = V3Compare {
            keys: delete.keys.clone(),
            result: CompareResult::Less,
            target: CompareTarget::Mod(since.saturating_add(1)),
        };
        let success = vec![V3RequestOp::DeleteRange(delete)];
        let txn = V3Txn { compare: vec![is_unchanged], success, failure: Vec::new() };
        self.api.monitoring.metrics.mvcc_txns.inc();
        let (revision, outcome) = self.propose(V3Op::Txn(txn)).await?;
        let V3Outcome::Txn(mut txn) = outcome else { unreachable!("the outcome of a transaction") };
        let Some(OpOutcome::DeleteRange(_, count, previous)) = txn.responses.pop() else {
            let text = format!("a key with this prefix was written after revision {since}");
            return Err(RestError::new(StatusCode::PRECONDITION_FAILED, text));
        };
        Ok(Deletion { revision, count, previous })
    }

    /// Returns an error if the request has conditions, which apply to a single key only.
    pub(super) fn reject_conditions(&self) -> Result<(), RestError> {
        if self.conditions.is_empty() {
            return Ok(());
        }
        Err(RestError::bad("If-Match and If-None-Match do not apply to this request"))
    }
}

/// Appends the members of a key's JSON object. The key is percent-encoded, as in a path. The lease
/// ID is a string because it may exceed JavaScript's safe integer range.
pub(super) fn push_key_value(
    out: &mut Vec<u8>,
    key_value: &Fields<'_>,
    values: Option<ValueFormat>,
) {
    out.extend_from_slice(br#""key":"#);
    json::push_string(out, encode_key(key_value.key).as_bytes());
    for (name, number) in [
        (r#","create_revision":"#, key_value.create_revision),
        (r#","mod_revision":"#, key_value.mod_revision),
        (r#","version":"#, key_value.version),
    ] {
        if number != 0 {
            out.extend_from_slice(name.as_bytes());
            json::push_i64(out, number);
        }
    }
    if key_value.lease != 0 {
        out.extend_from_slice(format!(",\"lease\":\"{}\"", key_value.lease).as_bytes());
    }
    match values {
        None => {}
        Some(ValueFormat::Base64) => push_base64(out, "value", key_value.value),
        Some(ValueFormat::Text) if std::str::from_utf8(key_value.value).is_ok() => {
            out.extend_from_slice(br#","value":"#);
            json::push_string(out, key_value.value);
        }
        Some(ValueFormat::Text) => push_base64(out, "value_base64", key_value.value),
    }
}

/// Appends a member with base64-encoded bytes to a JSON object.
pub(super) fn push_base64(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":\"");
    out.extend_from_slice(STANDARD.encode(bytes).as_bytes());
    out.push(b'"');
}

/// Appends the member `ttl` to a key's JSON object, if `ttls` contains its lease.
pub(super) fn push_ttl(out: &mut Vec<u8>, ttls: &BTreeMap<i64, u64>, lease: i64) {
    if let Some(&ttl) = ttls.get(&lease) {
        out.extend_from_slice(br#","ttl":"#);
        json::push_u64(out, ttl);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_as_json() {
        let key = Fields {
            key: b"/a b+\xff\"",
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: b"\0x",
            lease: i64::MAX,
        };
        let mut out = Vec::new();
        push_key_value(&mut out, &key, Some(ValueFormat::Base64));
        assert_eq!(
            String::from_utf8_lossy(&out),
            r#""key":"/a%20b%2B%FF%22","create_revision":2,"mod_revision":3,"version":2,"lease":"9223372036854775807","value":"AHg=""#,
        );
        out.clear();
        let deleted = Fields { create_revision: 0, version: 0, lease: 0, value: b"", ..key };
        push_key_value(&mut out, &deleted, None);
        assert_eq!(out, br#""key":"/a%20b%2B%FF%22","mod_revision":3"#);
    }
}
