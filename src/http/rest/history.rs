//! `GET ?history`: the changes to a key or prefix, newest first and in pages.

use std::convert::identity;

use actix_http::StatusCode;
use callboard_common::activity::encode_key;

use super::{
    RestError, RestRequest, keys::set_revision, listing::push_key_value, params::ValueFormat,
};
use crate::{
    http::{
        json,
        response::{self, ApiResponse},
        v3::pb::Fields,
    },
    service::changes::{ChangePage, ChangeQuery, KeyChange},
    storage::v3::Selection,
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
        let query = ChangeQuery {
            keys: Selection { key: self.key.clone(), is_prefix: self.params.prefix },
            limit: self.params.limit,
            before: self.params.before.unwrap_or_default(),
            wants_previous: false,
            only_if_tracked: false,
        };
        let (api, serializable) = (&self.api, self.params.serializable);
        api.reject_learner()?;
        let read = api.read_changes(&self.caller, api.connection(), query, serializable, identity);
        let page = read.await?.message;
        let len = page.changes.iter().map(KeyChange::size).sum();
        api.budgets.read_responses.wait_for_room(api.connection(), len).await;
        let ChangePage { revision, is_tracked: tracked, .. } = page;
        let mut body =
            format!(r#"{{"revision":{revision},"tracked":{tracked},"changes":["#).into_bytes();
        for (at, change) in page.changes.iter().enumerate() {
            if at > 0 {
                body.push(b',');
            }
            push_change(&mut body, change, values);
        }
        body.push(b']');
        if let Some(last) = page.changes.last().filter(|_| page.has_more) {
            body.extend_from_slice(format!(r#","next":"{}""#, self.older_changes(last)).as_bytes());
        }
        body.extend_from_slice(b"}\n");
        let mut response = response::json(StatusCode::OK, self.track_response(body));
        set_revision(&mut response, revision);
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
            last.head.mod_revision,
            last.position,
            self.params.limit,
            flag(self.params.keys_only, "&keys_only"),
            self.options_query()
        )
    }
}

fn push_change(out: &mut Vec<u8>, change: &KeyChange, values: Option<ValueFormat>) {
    out.extend_from_slice(
        format!(r#"{{"revision":{},"time":"#, change.head.mod_revision).as_bytes(),
    );
    match jiff::Timestamp::from_nanosecond(change.time.0.into()) {
        Ok(time) if change.time.0 != 0 => json::push_string(out, format!("{time:.6}").as_bytes()),
        _ => out.extend_from_slice(b"null"),
    }
    out.extend_from_slice(br#","user":"#);
    match change.user.as_str() {
        "" => out.extend_from_slice(b"null"),
        user => json::push_string(out, user.as_bytes()),
    }
    out.extend_from_slice(if change.is_deletion {
        br#","type":"delete","#
    } else {
        br#","type":"put","#
    });
    let fields = Fields::new(&change.key, &change.head, &change.value);
    push_key_value(out, &fields, values.filter(|_| !change.is_deletion));
    out.push(b'}');
}
