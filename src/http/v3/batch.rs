//! The `Batch` service, which changes many keys in one revision. These RPCs are a Callboard
//! extension.

use super::{
    RpcHandlers,
    error::RpcError,
    pb::callboardpb::{
        GetWriteLimitsRequest, GetWriteLimitsResponse, KeyConflict, KeyWrite, WriteKeysRequest,
        WriteKeysResponse,
    },
};
use crate::{
    service::{access::Confirm, batch, caller::RequestContext},
    types::LeaseId,
};

impl RpcHandlers {
    /// Returns the limits of [`Self::write_keys`].
    pub async fn get_write_limits(
        &self,
        caller: &RequestContext,
        _request: GetWriteLimitsRequest,
    ) -> Result<GetWriteLimitsResponse, RpcError> {
        self.api.require_user(caller, Confirm::IfPossible).await?;
        let number = |limit: usize| limit.try_into().unwrap_or(i64::MAX);
        Ok(GetWriteLimitsResponse {
            header: self.header_now(),
            keys_max: number(self.api.batch_keys_max()),
            bytes_max: number(self.api.settings.max_request_bytes),
        })
    }

    /// Changes keys in one revision and in the order of the request, if all conditions hold.
    pub async fn write_keys(
        &self,
        caller: &RequestContext,
        request: WriteKeysRequest,
    ) -> Result<WriteKeysResponse, RpcError> {
        let writes = request.writes.into_iter().map(key_write).collect();
        let outcome = self.api.write_keys(caller, self.api.connection(), writes).await?;
        Ok(WriteKeysResponse {
            header: self.header(outcome.revision),
            succeeded: outcome.succeeded,
            conflicts: outcome.conflicts.into_iter().map(key_conflict).collect(),
        })
    }
}

pub(super) fn key_write(write: KeyWrite) -> batch::KeyWrite {
    batch::KeyWrite {
        key: write.key,
        value: (!write.delete).then_some(write.value),
        lease: LeaseId(write.lease),
        keeps_lease: write.ignore_lease,
        mod_revision: write.conditional.then_some(write.mod_revision),
    }
}

fn key_conflict(conflict: batch::KeyConflict) -> KeyConflict {
    let batch::KeyConflict { key, expected_revision, mod_revision } = conflict;
    KeyConflict { key, expected_revision, mod_revision }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_write_has_the_size_of_its_message() {
        for len in [0, 1, 120, 127, 128, 16_380, 16_384] {
            for number in [0, 1, 127, 128, i64::MAX, -1] {
                let bytes = Bytes::from(vec![b'x'; len]);
                let key = KeyWrite { key: "/a".into(), ..KeyWrite::default() };
                for write in [
                    KeyWrite { value: bytes.clone(), lease: number, ..key.clone() },
                    KeyWrite { conditional: true, mod_revision: number, ..key.clone() },
                    KeyWrite { ignore_lease: true, ..key.clone() },
                    KeyWrite { key: bytes, delete: true, ..key },
                ] {
                    let request = WriteKeysRequest { writes: vec![write.clone()] };
                    assert_eq!(key_write(write).size(), request.encoded_len(), "{len}, {number}");
                }
            }
        }
    }
}
