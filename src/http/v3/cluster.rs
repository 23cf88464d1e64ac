//! The Cluster service: listing and changing membership. The rules are shared with the v2 API
//! ([`crate::service::membership`]); the errors match etcd's v3 API.

use super::{
    RpcHandlers,
    error::RpcError,
    pb::callboardpb::AddReplicaRequest,
    pb::etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
        MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
    },
};
use crate::{
    command::MemberChange,
    service::{
        access::Confirm,
        caller::RequestContext,
        membership::{self, NewRole},
    },
    storage::mvcc::{self},
    types::MemberId,
};

impl RpcHandlers {
    /// Adds a member, as a voter or as a learner.
    pub async fn member_add(
        &self,
        caller: &RequestContext,
        request: MemberAddRequest,
    ) -> Result<MemberAddResponse, RpcError> {
        self.add(caller, &request.peer_ur_ls, NewRole::of_etcd(request.is_learner)).await
    }

    /// Adds a replica. This RPC is a Callboard extension.
    pub async fn add_replica(
        &self,
        caller: &RequestContext,
        request: AddReplicaRequest,
    ) -> Result<MemberAddResponse, RpcError> {
        self.add(caller, &request.peer_urls, NewRole::Replica).await
    }

    async fn add(
        &self,
        caller: &RequestContext,
        peer_urls: &[String],
        role: NewRole,
    ) -> Result<MemberAddResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        let urls = membership::peer_urls(peer_urls).map_err(|_| RpcError::MemberBadUrls)?;
        let change = membership::addition(&self.api, urls.clone(), role);
        let MemberChange::Add { id, .. } = change else {
            unreachable!("adding a member returns it")
        };
        self.change_members(caller, change).await?;
        Ok(MemberAddResponse {
            header: self.header_without_revision(),
            member: Some(Member {
                id: id.0,
                peer_ur_ls: urls,
                is_learner: role != NewRole::Voter,
                ..Member::default()
            }),
            members: self.members(caller),
        })
    }

    /// Removes a member. Its ID cannot be reused.
    pub async fn member_remove(
        &self,
        caller: &RequestContext,
        request: MemberRemoveRequest,
    ) -> Result<MemberRemoveResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        self.change_members(caller, MemberChange::Remove { id: MemberId(request.id) }).await?;
        let (header, mut members) = (self.header_without_revision(), self.members(caller));
        // A member may learn of its own removal from a peer, without applying it.
        members.retain(|member| member.id != request.id);
        Ok(MemberRemoveResponse { header, members })
    }

    /// Updates a member's peer URLs. As in etcd, they are not validated.
    pub async fn member_update(
        &self,
        caller: &RequestContext,
        request: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        let mut peer_urls = request.peer_ur_ls;
        peer_urls.sort_unstable();
        self.change_members(caller, MemberChange::Update { id: MemberId(request.id), peer_urls })
            .await?;
        let (header, members) = (self.header_without_revision(), self.members(caller));
        Ok(MemberUpdateResponse { header, members })
    }

    /// Lists the members. Without `linearizable`, uses this member's applied state.
    pub async fn member_list(
        &self,
        caller: &RequestContext,
        request: MemberListRequest,
    ) -> Result<MemberListResponse, RpcError> {
        if request.linearizable {
            self.api.admin_read_index(caller).await?;
        }
        self.api.require_credentials(caller, Confirm::Briefly).await?;
        let (header, members) = (self.header_without_revision(), self.members(caller));
        Ok(MemberListResponse { header, members })
    }

    /// Promotes a learner to a voter.
    pub async fn member_promote(
        &self,
        caller: &RequestContext,
        request: MemberPromoteRequest,
    ) -> Result<MemberPromoteResponse, RpcError> {
        self.api.require_root(caller, Confirm::Always).await?;
        self.change_members(caller, MemberChange::Promote { id: MemberId(request.id) }).await?;
        let (header, members) = (self.header_without_revision(), self.members(caller));
        Ok(MemberPromoteResponse { header, members })
    }

    async fn change_members(
        &self,
        caller: &RequestContext,
        change: MemberChange,
    ) -> Result<(), RpcError> {
        let authorize = async || self.api.authorize_root(caller);
        membership::change(&self.api, change, authorize).await.map_err(RpcError::from)
    }

    /// Lists the members. Only Callboard's commands get the client URLs of all replicas.
    fn members(&self, caller: &RequestContext) -> Vec<Member> {
        let published = &self.api.published;
        let lister = (!caller.is_callboard).then_some(published.identity.member_id);
        published.state.load().members().iter().map(|it| member(it, lister)).collect()
    }

    /// Returns the header of this service's responses, which has no revision.
    fn header_without_revision(&self) -> Option<ResponseHeader> {
        self.header(crate::types::Revision(0))
    }
}

fn member(member: &mvcc::Member, lister: Option<MemberId>) -> Member {
    Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: lister
            .map_or(&member.client_urls[..], |it| member.discoverable_urls(it))
            .to_vec(),
        is_learner: member.learner,
    }
}
