//! `Backup.StoreCopy`: a full copy in the backup, without waiting for the next one. This RPC is Callboard's own.

use super::{
    Services,
    error::{Code, NOT_LEADER, RpcError, STOPPED},
    pb::callboardpb::{StoreCopyRequest, StoreCopyResponse},
};
use crate::{
    actors::{backup_writer::TakeFullBackup, mailbox::ReplySender},
    service::caller::RequestContext,
};

const NO_BACKUP: RpcError =
    RpcError::new(Code::FailedPrecondition, "callboard: no backup is made: backup-to is not set");

impl Services {
    /// Stores a full copy, and returns when it is stored.
    pub async fn store_copy(
        &self,
        caller: &RequestContext,
        _: StoreCopyRequest,
    ) -> Result<StoreCopyResponse, RpcError> {
        self.api.authorize_root(caller)?;
        let commands = self.api.backup.as_ref().ok_or(NO_BACKUP)?;
        if !self.api.published.is_leader() {
            return Err(NOT_LEADER);
        }
        let (reply, stored) = ReplySender::channel();
        commands.try_send(TakeFullBackup(reply)).map_err(|_| STOPPED)?;
        let stored = stored.await.map_err(|_| STOPPED)?;
        let name =
            stored.map_err(|error| RpcError::with_text(Code::Unavailable, error.to_string()))?;
        Ok(StoreCopyResponse { header: self.header_now(), name })
    }
}
