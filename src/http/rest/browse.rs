//! Folder listings and key search, for interactive browsing. Keys that the user may not read are
//! omitted without an error.

use actix_http::{StatusCode, header::HeaderName};
use bytes::Bytes;
use callboard_common::activity::encode_key;

use super::{
    RestError, RestRequest,
    keys::set_revision,
    listing::{push_base64, push_key_value, push_ttl},
};
use crate::{
    http::{
        json,
        response::{self, ApiResponse},
        v3::pb::Fields,
    },
    storage::{
        mvcc::auth::KeySpan,
        v3::{FolderEntry, count_keys, list_folder, search_keys},
    },
    types::Revision,
};

/// The header with the authenticated user's name. A browser that presents a client certificate has
/// no other way to learn it.
const USER: HeaderName = HeaderName::from_static("callboard-user");

impl RestRequest {
    /// Lists the direct children of a folder:
    /// `{"revision":…,"keys":…,"entries":[{"folder":…,"keys":…},{"key":…}]}`.
    pub(super) async fn list_folder(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&[
            "folders",
            "limit",
            "after",
            "serializable",
            "max_stale",
            "preview",
            "ttl",
        ])?;
        self.reject_conditions()?;
        if !self.key.is_empty() && !self.key.ends_with(b"/") {
            return Err(RestError::bad("a folder name must end with a slash"));
        }
        let span = KeySpan::of_prefix(&self.key);
        let (folder, after) = (self.key.clone(), self.params.after.clone());
        let limit = self.params.limit as usize;
        let result = self.api.read_part(
            &self.caller,
            self.api.connection(),
            &span,
            self.params.serializable,
            |state, readable| count_keys(state, readable, &self.key).min(limit),
            move |state, readable| {
                let page = list_folder(state, readable, &folder, after.as_deref(), limit);
                (count_keys(state, readable, &folder), page)
            },
        );
        let ((keys, page), revision) = result.await?;
        let leases = page.entries.iter().filter_map(|entry| match entry {
            FolderEntry::Key(record) => Some(record.lease.0),
            FolderEntry::Folder { .. } => None,
        });
        let ttls = self.remaining_ttls(leases).await?;

        let mut body = Self::begin(revision);
        body.extend_from_slice(format!(r#","keys":{keys},"entries":["#).as_bytes());
        for (at, entry) in page.entries.into_iter().enumerate() {
            body.extend_from_slice(if at > 0 { b",{" } else { b"{" });
            match entry {
                FolderEntry::Folder { prefix, keys } => {
                    let prefix = encode_key(&prefix);
                    body.extend_from_slice(
                        format!(r#""folder":"{prefix}","keys":{keys}"#).as_bytes(),
                    );
                }
                FolderEntry::Key(record) => {
                    let fields = Fields::of(&record);
                    let size = fields.value.len();
                    push_key_value(&mut body, &fields, None);
                    body.extend_from_slice(format!(r#","size":{size}"#).as_bytes());
                    if self.params.preview > 0 {
                        let preview = &fields.value[..size.min(self.params.preview)];
                        push_base64(&mut body, "preview", preview);
                    }
                    push_ttl(&mut body, &ttls, fields.lease);
                }
            }
            body.push(b'}');
        }
        let mut response = self.finish(body, revision, page.next_after, "folders");
        if let Ok(Some(user)) = self.api.user_of(&self.caller) {
            response::set_header(&mut response, &USER, encode_key(user.as_bytes()));
        }
        Ok(response)
    }

    /// Returns the keys that contain a substring, without values.
    pub(super) async fn search(self) -> Result<ApiResponse, RestError> {
        const NAMES: [&str; 7] =
            ["prefix", "contains", "keys_only", "limit", "after", "serializable", "max_stale"];
        self.params.allow_only(&NAMES)?;
        self.reject_conditions()?;
        if !self.params.prefix || !self.params.keys_only {
            return Err(RestError::bad("parameter contains requires prefix and keys_only"));
        }
        let text = self.params.contains.clone().unwrap_or_default();
        let query = format!("prefix&keys_only&contains={}", encode_key(&text));
        let after = self.params.after.clone();
        let limit = self.params.limit as usize;
        let span = KeySpan::of_prefix(&self.key);
        let result = self.api.read_part(
            &self.caller,
            self.api.connection(),
            &span,
            self.params.serializable,
            |state, readable| count_keys(state, readable, &self.key),
            move |state, readable| search_keys(state, readable, &text, after.as_deref(), limit),
        );
        let (page, revision) = result.await?;

        let mut body = Self::begin(revision);
        body.extend_from_slice(br#","keys":["#);
        for (at, record) in page.entries.into_iter().enumerate() {
            body.extend_from_slice(if at > 0 { b",{" } else { b"{" });
            push_key_value(&mut body, &Fields::of(&record), None);
            body.push(b'}');
        }
        Ok(self.finish(body, revision, page.next_after, &query))
    }

    fn begin(revision: Revision) -> Vec<u8> {
        let mut body = br#"{"revision":"#.to_vec();
        json::push_u64(&mut body, revision.0);
        body
    }

    /// Terminates a list, adding the URL of the next page if there is one. `query` holds the
    /// parameters common to both pages.
    fn finish(
        &self,
        mut body: Vec<u8>,
        revision: Revision,
        next_after: Option<Bytes>,
        query: &str,
    ) -> ApiResponse {
        body.push(b']');
        if let Some(after) = next_after {
            let (key, after) = (encode_key(&self.key), encode_key(&after));
            let (base, limit) = (&self.base_path, self.params.limit);
            let next =
                format!(r#","next":"{base}/kv?key={key}&{query}&after={after}&limit={limit}"#);
            body.extend_from_slice(next.as_bytes());
            body.extend_from_slice(self.options_query().as_bytes());
            body.push(b'"');
        }
        body.extend_from_slice(b"}\n");
        let mut response = response::json(StatusCode::OK, self.track_response(body));
        set_revision(&mut response, revision);
        response
    }
}
