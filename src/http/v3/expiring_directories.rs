//! `History.ExpiringDirectories`: the v2 directories with a TTL. This RPC is a Callboard extension.

use std::sync::Arc;

use super::{
    RpcHandlers,
    error::RpcError,
    pb::{
        callboardpb::{ExpiringDirectoriesRequest, ExpiringDirectoriesResponse},
        etcdserverpb::ResponseHeader,
    },
};
use crate::{
    command::KeyRange,
    service::{caller::RequestContext, reads::WithPermit},
    storage::{mvcc::State, v2_tree::expiry::expiring_directories, v3::V3Error},
    types::Revision,
};

impl RpcHandlers {
    /// Returns the directories with whose TTL keys in a range expire.
    pub async fn expiring_directories(
        &self,
        caller: &RequestContext,
        request: ExpiringDirectoriesRequest,
    ) -> Result<WithPermit<ExpiringDirectoriesResponse>, RpcError> {
        let ExpiringDirectoriesRequest { key, range_end, revision } = request;
        let keys = KeyRange { key, range_end };
        let authorize = |keys: &KeyRange| self.api.authorize_read(caller, keys);
        authorize(&keys)?;
        self.api.read_index().await?;
        let wanted = (revision > 0).then_some(Revision(revision as u64));
        let cost = |state: &State, _: &KeyRange, (): &()| {
            let is_past = wanted.is_some_and(|wanted| wanted < state.revision);
            state.dirs.len() + if is_past { state.history_len() } else { 0 }
        };
        let header = self.header(Revision(0));
        let read = move |state: &Arc<State>, keys: &KeyRange, (): &()| {
            let wanted = wanted.unwrap_or(state.revision);
            if wanted < state.compacted {
                return Err(V3Error::Compacted);
            }
            if wanted > state.revision {
                return Err(V3Error::FutureRevision);
            }
            let directories = expiring_directories(state, keys, wanted);
            Ok(ExpiringDirectoriesResponse {
                header: header.map(|it| ResponseHeader { revision: state.revision.0 as i64, ..it }),
                paths: directories.known.into_iter().collect(),
                unknown_paths: directories.unknown.into_iter().collect(),
            })
        };
        Ok(self.api.run_read(caller, self.api.connection(), keys, authorize, cost, read).await?)
    }
}
