//! `GET ?history`: the changes to a key or prefix, newest first and in pages.

use actix_http::StatusCode;
use callboard_common::activity::encode_key;

use super::{
    RestError, RestRequest,
    keys::{self, set_revision},
    listing::push_key_value,
    params::ValueFormat,
};
use crate::http::{
    json,
    response::{self, ApiResponse},
    v3::pb::{
        KeyValue,
        callboardpb::{ChangesRequest, KeyChange},
    },
};

impl RestRequest {
    /// Returns `{"revision":…,"tracked":…,"changes":[{…}],"next":"/kv?…"}`.
    pub(super) async fn history(self) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&[
            "history",
            "prefix",
            "limit",
            "before",
            "keys_only",
            "values",
            "serializable",
            "max_stale",
        ])?;
        self.reject_conditions()?;
        let values = self.params.value_format()?;
        let (before_revision, before_position) = self.params.before.unwrap_or_default();
        let request = ChangesRequest {
            key: self.key.clone(),
            prefix: self.params.prefix,
            limit: self.params.limit,
            before_revision,
            before_position,
            serializable: self.params.serializable,
            ..ChangesRequest::default()
        };
        self.api.reject_learner()?;
        let page = self.rpcs.changes(&self.caller, request).await?.message;
        self.api
            .budgets
            .read_responses
            .wait_for_room(self.api.connection(), prost::Message::encoded_len(&page))
            .await;
        let revision = page.header.map_or(0, |header| header.revision);
        let tracked = page.tracked;
        let mut body =
            format!(r#"{{"revision":{revision},"tracked":{tracked},"changes":["#).into_bytes();
        for (at, change) in page.changes.iter().enumerate() {
            if at > 0 {
                body.push(b',');
            }
            push_change(&mut body, change, values);
        }
        body.push(b']');
        if let Some(last) = page.changes.last().filter(|_| page.more) {
            body.extend_from_slice(format!(r#","next":"{}""#, self.older_changes(last)).as_bytes());
        }
        body.extend_from_slice(b"}\n");
        let mut response = response::json(StatusCode::OK, self.track_response(body));
        set_revision(&mut response, keys::revision_of(page.header.as_ref()));
        Ok(response)
    }

    /// Returns the URL of the page after `last`.
    fn older_changes(&self, last: &KeyChange) -> String {
        let flag = |is_set, text| if is_set { text } else { "" };
        format!(
            "{}/kv?key={}{}&history&before={}.{}&limit={}{}{}",
            self.base_path,
            encode_key(&self.key),
            flag(self.params.prefix, "&prefix"),
            revision_of(last),
            last.position,
            self.params.limit,
            flag(self.params.keys_only, "&keys_only"),
            self.options_query()
        )
    }
}

fn revision_of(change: &KeyChange) -> i64 {
    change.kv.as_ref().map_or(0, |key| key.fields().mod_revision)
}

fn push_change(out: &mut Vec<u8>, change: &KeyChange, values: Option<ValueFormat>) {
    out.extend_from_slice(format!(r#"{{"revision":{},"time":"#, revision_of(change)).as_bytes());
    match jiff::Timestamp::from_nanosecond(change.time.into()) {
        Ok(time) if change.time != 0 => json::push_string(out, format!("{time:.6}").as_bytes()),
        _ => out.extend_from_slice(b"null"),
    }
    out.extend_from_slice(br#","user":"#);
    match change.user.as_str() {
        "" => out.extend_from_slice(b"null"),
        user => json::push_string(out, user.as_bytes()),
    }
    out.extend_from_slice(if change.deleted {
        br#","type":"delete","#
    } else {
        br#","type":"put","#
    });
    if let Some(key) = change.kv.as_ref().map(KeyValue::fields) {
        push_key_value(out, &key, values.filter(|_| !change.deleted));
    }
    out.push(b'}');
}
