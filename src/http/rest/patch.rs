//! `PATCH /kv/FOLDER/?prefix`: changes several keys in one transaction.

use std::{fmt::Write as _, pin::pin};

use actix_http::StatusCode;
use bytes::Bytes;
use callboard_common::activity::encode_key;
use futures_util::future::join_all;

use super::{
    RestError, RestRequest,
    keys::set_revision,
    patch_body::{self, KeyPatch},
};
use crate::{
    audit_log::AuditedKeys,
    http::{
        availability,
        body::{BodyError, RequestBody},
        gateway,
        response::{self, ApiResponse},
    },
    service::{
        batch::{KeyConflict, KeyWrite},
        error::RequestError,
        keys::KeyError,
    },
};

/// The maximum number of concurrent revocations, which leaves room for other clients' leases.
const REVOCATIONS_MAX: usize = 128;

/// The keys that a request has changed. The response carries them to the audit log.
pub struct PatchedKeys(pub Vec<AuditedKeys>);

impl RestRequest {
    pub(super) async fn patch(self, body: RequestBody) -> Result<ApiResponse, RestError> {
        self.params.allow_only(&["prefix"])?;
        self.reject_conditions()?;
        let is_folder = self.key.is_empty() || self.key.ends_with(b"/");
        if !self.params.prefix || !is_folder {
            return Err(RestError::bad(
                "PATCH needs prefix and a folder that ends with a slash, as in /kv/app/?prefix",
            ));
        }
        let settings = &self.api.settings;
        let bytes_max = gateway::body_bytes_max(settings.max_request_bytes);
        let body = match body.read(bytes_max, Some(&self.api)).await {
            Err(BodyError::TooLarge) => return Err(self.change_too_large()),
            body => body?,
        };
        let count = patch_body::count_keys(&body, self.api.batch_keys_max())?;
        let client = (|| self.api.budget_client(&self.caller), self.api.connection());
        let permit = self.api.operations_permit(client, count, body.len()).await;
        let _decoded = permit.map_err(KeyError::from)?;
        let patches = patch_body::parse(&body)?;
        // Each key repeats the folder, so the keys can be much larger than the body.
        if self.key.len().saturating_mul(patches.len()) > settings.max_request_bytes {
            return Err(self.change_too_large());
        }
        availability::write(&self.api, pin!(self.apply(patches))).await
    }

    async fn apply(&self, patches: Vec<KeyPatch>) -> Result<ApiResponse, RestError> {
        let (mut writes, mut old_leases, mut audited) = (Vec::new(), Vec::new(), Vec::new());
        for KeyPatch { name, value, mod_revision } in patches {
            if name.starts_with('/') && !self.key.is_empty() {
                let cause = "a name is relative to the folder, so it cannot begin with a slash";
                return Err(patch_body::invalid(&name, cause));
            }
            let key = Bytes::from([&self.key[..], name.as_bytes()].concat());
            old_leases.extend(self.own_lease(&key));
            audited.push(AuditedKeys::new(
                if value.is_some() { "put" } else { "delete" },
                &key,
                b"",
            ));
            let value = value.map(Bytes::from);
            writes.push(KeyWrite { key, value, mod_revision, ..KeyWrite::default() });
        }
        let batch = match self.api.write_keys(&self.caller, self.api.connection(), writes).await {
            Err(KeyError::Request(RequestError::TooLarge)) => return Err(self.change_too_large()),
            batch => batch?,
        };
        let revision = batch.revision;
        let mut response = if batch.succeeded {
            for ids in old_leases.chunks(REVOCATIONS_MAX) {
                join_all(ids.iter().map(|&id| self.revoke_if_unused(Some(id)))).await;
            }
            let mut response =
                response::json(StatusCode::OK, format!("{{\"revision\":{revision}}}\n"));
            response.extensions_mut().insert(PatchedKeys(audited));
            response
        } else {
            response::error_text(StatusCode::PRECONDITION_FAILED, conflicts(&batch.conflicts))
        };
        set_revision(&mut response, revision);
        Ok(response)
    }

    fn change_too_large(&self) -> RestError {
        let limit = self.api.settings.max_request_bytes;
        let text = format!("a change can have at most {limit} bytes (max-request-bytes)");
        RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }
}

/// Lists the conditions that have failed.
fn conflicts(conflicts: &[KeyConflict]) -> String {
    let mut text = "a condition failed, so nothing was changed\n".to_owned();
    for KeyConflict { key, expected_revision, mod_revision } in conflicts {
        let key = encode_key(key);
        _ = writeln!(text, "{key} has mod_revision {mod_revision}, not {expected_revision}");
    }
    text
}
