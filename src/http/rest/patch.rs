//! `PATCH /kv/FOLDER/?prefix`: changes several keys in one transaction.

use std::{fmt::Write as _, pin::pin};

use actix_http::StatusCode;
use bytes::Bytes;
use callboard_common::activity::encode_key;
use futures_util::future::join_all;

use super::{
    RestError, RestRequest,
    conditions::compare_mod_revision,
    keys::{keys_only, op, set_revision_header},
    patch_body::{self, KeyPatch},
};
use crate::{
    audit_log::AuditedKeys,
    http::{
        availability,
        body::{BodyError, RequestBody},
        gateway,
        response::{self, ApiResponse},
        v3::{
            error::RpcError,
            pb::etcdserverpb::{
                DeleteRangeRequest, PutRequest, TxnRequest, TxnResponse, compare::CompareResult,
                request_op::Request, response_op::Response,
            },
        },
    },
};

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
        let patches = patch_body::parse(&body, settings.max_txn_ops)?;
        // Each key repeats the folder, so the keys can be much larger than the body.
        if self.key.len().saturating_mul(patches.len()) > settings.max_request_bytes {
            return Err(self.change_too_large());
        }
        availability::write(&self.api, pin!(self.apply(patches))).await
    }

    async fn apply(&self, patches: Vec<KeyPatch>) -> Result<ApiResponse, RestError> {
        let mut txn = TxnRequest::default();
        let (mut conditions, mut old_leases, mut audited) = (Vec::new(), Vec::new(), Vec::new());
        for KeyPatch { name, value, mod_revision } in patches {
            if name.starts_with('/') && !self.key.is_empty() {
                let cause = "a name is relative to the folder, so it cannot begin with a slash";
                return Err(patch_body::invalid(&name, cause));
            }
            let key = Bytes::from([&self.key[..], name.as_bytes()].concat());
            if let Some(revision) = mod_revision {
                txn.compare.push(compare_mod_revision(&key, CompareResult::Equal, revision));
                txn.failure.push(op(Request::RequestRange(keys_only(&key))));
                conditions.push((key.clone(), revision));
            }
            old_leases.extend(self.own_lease(&key));
            audited.push(AuditedKeys::new(
                if value.is_some() { "put" } else { "delete" },
                &key,
                b"",
            ));
            txn.success.push(op(match value.map(Bytes::from) {
                Some(value) => Request::RequestPut(PutRequest { key, value, ..<_>::default() }),
                None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..<_>::default() }),
            }));
        }
        let txn = match self.rpcs.txn(&self.caller, txn).await {
            Err(RpcError::RequestTooLarge) => return Err(self.change_too_large()),
            txn => txn?.message,
        };
        let mut response = if txn.succeeded {
            join_all(old_leases.into_iter().map(|id| self.revoke_if_unused(Some(id)))).await;
            let revision = txn.header.map_or(0, |header| header.revision);
            let mut response =
                response::json(StatusCode::OK, format!("{{\"revision\":{revision}}}\n"));
            response.extensions_mut().insert(PatchedKeys(audited));
            response
        } else {
            response::error_text(StatusCode::PRECONDITION_FAILED, conflicts(&conditions, &txn))
        };
        set_revision_header(&mut response, txn.header.as_ref());
        Ok(response)
    }

    fn change_too_large(&self) -> RestError {
        let limit = self.api.settings.max_request_bytes;
        let text = format!("a change can have at most {limit} bytes (max-request-bytes)");
        RestError::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    }
}

/// Lists the conditions that have failed. The transaction has read their keys in the same order.
fn conflicts(conditions: &[(Bytes, i64)], txn: &TxnResponse) -> String {
    let mut text = "a condition failed, so nothing was changed\n".to_owned();
    for ((key, expected), read) in conditions.iter().zip(&txn.responses) {
        let Some(Response::ResponseRange(range)) = &read.response else { continue };
        let actual = range.kvs.first().map_or(0, |found| found.fields().mod_revision);
        if actual != *expected {
            _ = writeln!(text, "{} has mod_revision {actual}, not {expected}", encode_key(key));
        }
    }
    text
}
