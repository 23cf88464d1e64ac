//! The Migration service: the operations that `callboard migrate` needs beyond etcd's API. These
//! RPCs are a Callboard extension.

use super::{
    RpcHandlers,
    auth::parse_hash,
    error::{Code, RpcError},
    pb::callboardpb::{
        ImportUserRequest, ImportUserResponse, RaiseRevisionRequest, RaiseRevisionResponse,
    },
};
use crate::{
    command::{AuthChange, Command, V3Op},
    service::{access::Confirm, caller::RequestContext},
    storage::{
        apply::Applied,
        mvcc::{RAISED_REVISION_MAX, auth::AuthError},
        v3::{V3Applied, V3Outcome},
    },
    types::Revision,
};

const INVALID_REVISION: RpcError =
    RpcError::new(Code::InvalidArgument, "callboard: the revision must be between 0 and 2^60");

impl RpcHandlers {
    /// Raises the revision, and compacts all history up to it.
    pub async fn raise_revision(
        &self,
        caller: &RequestContext,
        request: RaiseRevisionRequest,
    ) -> Result<RaiseRevisionResponse, RpcError> {
        let authorize =
            || self.api.authorize(caller, &V3Op::Compact { revision: request.revision });
        let caller = self.api.confirm_denial(Confirm::Always, authorize).await?;
        let revision = u64::try_from(request.revision).ok();
        let revision = revision.filter(|&revision| revision <= RAISED_REVISION_MAX);
        let revision = Revision(revision.ok_or(INVALID_REVISION)?);
        match self.api.propose(Command::RaiseRevision { caller, revision }).await? {
            Applied::V3(V3Applied { revision, result: Ok(V3Outcome::RaisedFrom(previous)) }) => {
                let previous_revision = previous.0 as i64;
                Ok(RaiseRevisionResponse { header: self.header(revision), previous_revision })
            }
            Applied::V3(V3Applied { result: Err(error), .. }) => Err(error.into()),
            other => unreachable!("RaiseRevision was applied as {other:?}"),
        }
    }

    /// Sets a user's password from its hash, and creates the user if necessary.
    pub async fn import_user(
        &self,
        caller: &RequestContext,
        request: ImportUserRequest,
    ) -> Result<ImportUserResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        let ImportUserRequest { name, password_hash } = request;
        if name.is_empty() {
            return Err(AuthError::UserEmpty.into());
        }
        let password_hash = parse_hash(password_hash)?;
        self.api.admin_read_index(caller).await?;
        let exists = self.api.published.state.load().auth().users().contains_key(&name);
        let change = if exists {
            AuthChange::UserChangePassword { name, password_hash }
        } else {
            AuthChange::UserAdd { name, password_hash: Some(password_hash) }
        };
        let (revision, _) = self.change(caller, V3Op::Auth(change)).await?;
        Ok(ImportUserResponse { header: self.header(revision) })
    }
}
