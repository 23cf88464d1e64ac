//! The Cluster service: listing and changing membership. The rules are shared with the v2 API
//! ([`crate::service::membership`]); the errors match etcd's v3 API.

use super::{
    RpcHandlers,
    error::RpcError,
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
        membership::{self},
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
        self.api.require_root(caller, Confirm::Always).await?;
        let urls =
            membership::peer_urls(&request.peer_ur_ls).map_err(|_| RpcError::MemberBadUrls)?;
        let change = membership::addition(&self.api, urls.clone(), request.is_learner);
        let MemberChange::Add { id, .. } = change else {
            unreachable!("adding a member returns it")
        };
        self.change_members(caller, change).await?;
        Ok(MemberAddResponse {
            header: self.header_without_revision(),
            member: Some(Member {
                id: id.0,
                peer_ur_ls: urls,
                is_learner: request.is_learner,
                ..Member::default()
            }),
            members: self.members(),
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
        let (header, mut members) = (self.header_without_revision(), self.members());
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
        let (header, members) = (self.header_without_revision(), self.members());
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
        let (header, members) = (self.header_without_revision(), self.members());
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
        let (header, members) = (self.header_without_revision(), self.members());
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

    fn members(&self) -> Vec<Member> {
        self.api.published.state.load().members().iter().map(member).collect()
    }

    /// Returns the header of this service's responses, which has no revision.
    fn header_without_revision(&self) -> Option<ResponseHeader> {
        self.header(crate::types::Revision(0))
    }
}

fn member(member: &mvcc::Member) -> Member {
    Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.learner,
    }
}
