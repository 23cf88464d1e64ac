//! The v3 API: the implementation of each RPC, from etcd's request message to its response message.
//!
//! [`methods`] lists the RPCs and calls them with encoded messages. gRPC ([`crate::http::grpc`])
//! and the JSON gateway both go through it. What an RPC has in common with another API is in
//! [`crate::service`]. This module knows of a connection only what the budgets need.

use std::pin::Pin;

use futures_util::Stream;

use self::{error::RpcError, pb::etcdserverpb::ResponseHeader};
use crate::{
    command::V3Op, http::context::ConnectionContext, service::caller::RequestContext,
    storage::v3::V3Outcome, types::Revision,
};

mod audit;

mod auth;
mod backup;
mod batch;
mod check;
mod cluster;
mod cluster_version;
pub mod codec;
pub mod confirm;
mod contender;
mod convert;
mod election;
pub mod error;
mod expiring_directories;
pub(crate) mod hash;
mod key_history;
#[allow(clippy::unused_async, reason = "the RPC table awaits all methods")]
mod kv;
mod lease;
mod lists;
mod lock;
pub(crate) mod long_response;
mod maintenance;
pub mod methods;
mod migration;
mod offload;
pub mod pb;
mod range_stream;
mod revision_times;
mod slow;
mod tracking;
pub mod trials;
mod watch;

/// Whether a transaction passes the stateless checks.
#[doc(hidden)]
pub fn is_sound(request: &pb::etcdserverpb::TxnRequest, ops_max: usize) -> bool {
    check::txn(request, ops_max, ops_max).is_ok() && convert::txn(request.clone()).is_ok()
}

/// The implementation of the RPCs. Cheap to clone.
#[derive(Clone)]
pub struct RpcHandlers {
    api: ConnectionContext,
}

/// Messages from the client of a streaming RPC. The stream ends when the client half-closes.
pub type RequestStream<M> = Pin<Box<dyn Stream<Item = Result<M, RpcError>>>>;
/// Messages to the client of a streaming RPC. An error is the last item.
pub type ResponseStream<M> = Pin<Box<dyn Stream<Item = Result<M, RpcError>>>>;

impl RpcHandlers {
    /// Creates the RPC handlers for a connection.
    pub fn new(api: ConnectionContext) -> RpcHandlers {
        RpcHandlers { api }
    }

    #[allow(clippy::unnecessary_wraps, reason = "the messages have an optional header")]
    fn header(&self, revision: Revision) -> Option<ResponseHeader> {
        let identity = &self.api.published.identity;
        Some(ResponseHeader {
            cluster_id: identity.cluster_id.0,
            member_id: identity.member_id.0,
            revision: revision.0 as i64,
            raft_term: self.api.published.raft.term().0,
        })
    }

    /// Returns a response header with the current revision.
    fn header_now(&self) -> Option<ResponseHeader> {
        self.header(self.api.published.state.load().revision)
    }

    /// Authorizes and proposes a write. Returns the revision for the response header, and the
    /// outcome.
    async fn change(
        &self,
        caller: &RequestContext,
        op: V3Op,
    ) -> Result<(Revision, V3Outcome), RpcError> {
        Ok(self.api.write(caller, self.api.connection(), op).await?)
    }
}
