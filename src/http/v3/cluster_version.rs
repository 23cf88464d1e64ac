//! The `ClusterVersion` service. These RPCs are a Callboard extension.

use bytes::Bytes;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    pb::callboardpb::{
        ExposedKey, GetClusterVersionRequest, GetClusterVersionResponse,
        RaiseClusterVersionRequest, RaiseClusterVersionResponse,
    },
};
use crate::{
    command::Command,
    service::{access::Confirm, caller::RequestContext},
    storage::v2_tree::permissions,
    types::{ClusterVersion, Version},
};

impl RpcHandlers {
    /// Returns the cluster version, and the keys that permissions expose through v2.
    pub async fn get_cluster_version(
        &self,
        caller: &RequestContext,
        _request: GetClusterVersionRequest,
    ) -> Result<GetClusterVersionResponse, RpcError> {
        self.require_current_root(caller).await?;
        let state = self.api.published.state.load();
        let exposed = self.api.settings.enable_v2.then(|| permissions::exposed_keys(&state));
        Ok(GetClusterVersionResponse {
            header: self.header(state.revision),
            version: state.cluster_version().to_string(),
            latest: ClusterVersion::LATEST.to_string(),
            exposed_keys: exposed.iter().flatten().map(exposed_key).collect(),
        })
    }

    /// Raises the cluster version. The leader rejects that unless every member supports it.
    pub async fn raise_cluster_version(
        &self,
        caller: &RequestContext,
        _request: RaiseClusterVersionRequest,
    ) -> Result<RaiseClusterVersionResponse, RpcError> {
        self.require_current_root(caller).await?;
        let version = || self.api.published.state.load().cluster_version();
        if version() < ClusterVersion::LATEST {
            self.require_upgraded_members()?;
            self.api.propose(Command::RaiseClusterVersionV0_11).await?;
            tracing::info!(cluster_version = %version(), "raised the cluster version");
        }
        Ok(RaiseClusterVersionResponse {
            header: self.header_now(),
            version: version().to_string(),
        })
    }

    /// Fails with the names of the members and replicas that the latest cluster version might stop.
    fn require_upgraded_members(&self) -> Result<(), RpcError> {
        let (published, required) = (&self.api.published, Version::LATEST_CLUSTER_VERSION);
        let state = self.api.sound_state()?;
        let others = state.members().iter().filter(|it| it.id != published.identity.member_id);
        let outdated = others.filter_map(|member| {
            let id = || format!("{:x}", member.id);
            let name = if member.name.is_empty() { id() } else { member.name.clone() };
            match published.peer_version(member.id) {
                Some(version) if version >= required => None,
                Some(version) => Some(format!("{name} runs {version}")),
                None => Some(format!("{name} has not connected to this member")),
            }
        });
        let outdated: Vec<String> = outdated.collect();
        if outdated.is_empty() {
            return Ok(());
        }
        let message = format!(
            "this requires callboard {required} or later on every member and replica, but {}; {}",
            outdated.join(", "),
            if published.is_replica() {
                "send the request to a voter"
            } else {
                "upgrade and start them, or remove them"
            }
        );
        Err(RpcError::with_text(Code::FailedPrecondition, message))
    }

    /// Requires the `root` role, also by the latest users and roles.
    pub(super) async fn require_current_root(
        &self,
        caller: &RequestContext,
    ) -> Result<(), RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        self.api.admin_read_index(caller).await?;
        self.api.require_root(caller, Confirm::Always).await?;
        Ok(())
    }
}

fn exposed_key(exposed: &permissions::ExposedKey<'_>) -> ExposedKey {
    let permission = exposed.permission;
    let access = match (permission.read, permission.write) {
        (true, true) => "readwrite",
        (true, false) => "read",
        (false, _) => "write",
    };
    ExposedKey {
        key: Bytes::copy_from_slice(exposed.key),
        role: exposed.role.to_owned(),
        access: access.to_owned(),
        range_start: permission.keys.key.clone(),
        range_end: permission.keys.range_end.clone(),
    }
}
