//! `Backup.StoreCopy`: takes a full backup on demand instead of waiting for the next one. This RPC
//! is a Callboard extension.

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::callboardpb::{StoreCopyRequest, StoreCopyResponse},
};
use crate::{
    actors::{backup_writer::TakeFullBackup, mailbox::ReplySender},
    service::{access::Confirm, caller::RequestContext},
};

const NO_BACKUP: RpcError =
    RpcError::new(Code::FailedPrecondition, "callboard: backup-to is not set");

impl RpcHandlers {
    /// Takes a full backup and returns once it is stored.
    pub async fn store_copy(
        &self,
        caller: &RequestContext,
        _: StoreCopyRequest,
    ) -> Result<StoreCopyResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        let commands = self.api.backup.as_ref().ok_or(NO_BACKUP)?;
        if !self.api.published.is_leader() {
            return Err(RpcError::NotLeader);
        }
        let (reply, stored) = ReplySender::channel();
        commands.try_send(TakeFullBackup(reply)).map_err(|_| RpcError::Stopped)?;
        let stored = stored.await.map_err(|_| RpcError::Stopped)?;
        let name =
            stored.map_err(|error| RpcError::with_text(Code::Unavailable, error.to_string()))?;
        Ok(StoreCopyResponse { header: self.header_now(), name })
    }
}
