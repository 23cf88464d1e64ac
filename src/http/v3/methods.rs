//! The RPC dispatch table, which calls RPCs by name with encoded messages. gRPC and the JSON
//! gateway share it, so both expose every RPC.

use bytes::Bytes;
use futures_util::{StreamExt as _, future::LocalBoxFuture, stream};
use tokio::time::Instant;

use super::{
    RequestStream, ResponseStream, RpcHandlers,
    audit::{Auditable, RpcAuditGuard, StreamAudit},
    codec::{Codec, Encode, decode},
    error::{Code, RpcError},
    lists,
    offload::{self, HandlerOutput as _},
    pb::{
        etcdserverpb::{RangeRequest, ResponseHeader, SnapshotRequest, WatchResponse},
        v3electionpb::LeaderRequest,
    },
    slow,
};
use crate::{
    audit_log::AuditedOperation,
    http::chunked::EncodedResponse,
    published::Unavailable,
    service::{
        ApiContext,
        caller::RequestContext,
        limits::{Permit, RequestClass},
        reads::WithPermit,
    },
};

/// A buffer to send: one encoded response, several small ones, or part of one.
#[derive(Debug, Default)]
pub struct EncodedMessages {
    /// Empty if the response cannot be sent, or if `/kv` has nothing to send for it.
    pub bytes: Bytes,
    /// The number of responses that start in this buffer; 0 if it continues the previous one.
    pub messages: usize,
    /// If a text begins in this buffer and continues in later ones, the length of that rest.
    pub rest_len: usize,
    /// Whether no further response is ready. The stream wakes its task when there is one and need
    /// not be polled until then.
    pub is_last: bool,
}

impl From<Bytes> for EncodedMessages {
    /// Wraps a single response.
    fn from(bytes: Bytes) -> EncodedMessages {
        EncodedMessages { bytes, messages: 1, rest_len: 0, is_last: false }
    }
}

macro_rules! unary {
    ($($name:ident $grpc:literal [$($gateway:literal),*] $call:ident;)*) => {
        /// An RPC with one request and one response.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Unary { $($name),* }

        impl Unary {
            /// All unary RPCs, each with its gRPC path and gateway paths.
            pub const ALL: &[(Unary, &str, &[&str])] =
                &[$((Unary::$name, $grpc, &[$($gateway),*])),*];

            /// Returns the RPC with this gRPC path.
            pub fn of_grpc(path: &str) -> Option<Unary> {
                match path { $($grpc => Some(Unary::$name),)* _ => None }
            }

            /// Returns the RPC with this gateway path.
            pub fn of_gateway(path: &str) -> Option<Unary> {
                match path { $($($gateway)|* => Some(Unary::$name),)* _ => None }
            }

            /// Returns the gRPC path.
            pub fn grpc_path(self) -> &'static str {
                match self { $(Unary::$name => $grpc),* }
            }

            /// Counts and decodes a request like [`Unary::call`], and drops it.
            #[doc(hidden)]
            pub fn read(self, codec: &'static dyn Codec, request: Bytes) -> Result<(), RpcError> {
                lists::of_txn(&request);
                match self {
                    $(Unary::$name => {
                        let request = decode(codec, request)?;
                        // Never called. It lets the compiler infer the type of the request.
                        let _call = move |rpcs: &RpcHandlers, caller: &RequestContext| {
                            drop(rpcs.$call(caller, request));
                        };
                    })*
                }
                Ok(())
            }

            /// Decodes a request and starts its handler.
            fn start<'a>(
                self,
                rpcs: &'a RpcHandlers,
                caller: &'a RequestContext,
                codec: &dyn Codec,
                request: Bytes,
            ) -> Result<UnaryCall<'a>, RpcError> {
                match self {
                    $(Unary::$name => {
                        let request = decode(codec, request)?;
                        Ok(UnaryCall {
                            only_reads: Auditable::only_reads(&request),
                            audit: rpcs.audit(caller, &request),
                            handler: Box::pin(async move {
                                let output = rpcs.$call(caller, request).await?;
                                Ok((output.message().header, output.boxed()))
                            }),
                        })
                    })*
                }
            }
        }
    };
}

/// The response of any unary RPC, with a copy of its header.
type UnaryResponse = (Option<ResponseHeader>, WithPermit<Box<dyn Encode>>);

/// A call whose request is decoded.
struct UnaryCall<'a> {
    only_reads: bool,
    audit: Option<Box<RpcAuditGuard<'a>>>,
    handler: LocalBoxFuture<'a, Result<UnaryResponse, RpcError>>,
}

impl Unary {
    /// Handles an encoded request and returns the encoded response. Logs a warning if it takes
    /// longer than `slow_request`.
    pub async fn call(
        self,
        rpcs: &RpcHandlers,
        caller: &RequestContext,
        codec: &'static dyn Codec,
        request: Bytes,
    ) -> Result<EncodedResponse, RpcError> {
        let started = Instant::now();
        let result = self.call_handler(rpcs, caller, codec, request.clone()).await;
        let elapsed = started.elapsed();
        if elapsed > rpcs.api.settings.slow_request && !self.is_held() {
            slow::log(&rpcs.api, self.grpc_path(), &request, &result, elapsed);
        }
        result
    }

    /// Whether waiting is the RPC's purpose.
    fn is_held(self) -> bool {
        matches!(self, Unary::Lock | Unary::Campaign | Unary::Confirm)
    }

    /// Returns a number for the request's type, and its name in `etcd_server_request_duration_seconds`.
    fn request_type(self, only_reads: bool) -> Option<(usize, &'static str)> {
        Some(match self {
            Unary::Range => (0, "Range"),
            Unary::Put => (1, "Put"),
            Unary::DeleteRange => (2, "DeleteRange"),
            Unary::Txn if only_reads => (3, "ReadonlyTxn"),
            Unary::Txn => (4, "Txn"),
            Unary::Compact => (5, "Compaction"),
            Unary::LeaseGrant => (6, "LeaseGrant"),
            Unary::LeaseRevoke => (7, "LeaseRevoke"),
            Unary::Alarm => (8, "Alarm"),
            Unary::Authenticate => (9, "Authenticate"),
            _ => return None,
        })
    }

    /// Returns how many operations, or other items of lists, an encoded request has. Fails if a list
    /// is too long whatever it contains.
    fn count_operations(self, api: &ApiContext, request: &[u8]) -> Result<usize, RpcError> {
        let (count, is_too_long) = match self {
            Unary::Range | Unary::Put | Unary::DeleteRange => (0, false),
            Unary::Txn => {
                let sizes = lists::of_txn(request);
                (sizes.items, sizes.longest > api.settings.plain_txn_ops_max)
            }
            Unary::WriteKeys => {
                let count = lists::list(request, 1).count();
                (count, count > api.batch_keys_max())
            }
            // Its numbers are packed into one field, and are much smaller than operations.
            Unary::RevisionTimes => (request.len() / 16, false),
            _ => (lists::fields(request).count(), false),
        };
        if is_too_long { Err(RpcError::TooManyOps) } else { Ok(count) }
    }

    async fn call_handler(
        self,
        rpcs: &RpcHandlers,
        caller: &RequestContext,
        codec: &'static dyn Codec,
        request: Bytes,
    ) -> Result<EncodedResponse, RpcError> {
        match self {
            Unary::Status => {}
            Unary::MemberList => rpcs.api.require_members()?,
            _ => rpcs.api.require_data()?,
        }
        // A learner serves only status, serializable ranges, and the login they may require. Unlike in
        // etcd, it also takes part in a purge, because its files have the values too. `snapshot
        // save` relies on `ListTracked` to show that a learner is current.
        let is_for_purge = matches!(self, Unary::ListTracked | Unary::Defragment);
        if !is_for_purge && !matches!(self, Unary::Range | Unary::Status | Unary::Authenticate) {
            rpcs.api.reject_learner()?;
        }
        // `Status` waits only briefly for an unknown token. A range that needs no token yet is
        // authorized again if it waits for the leader.
        if self != Unary::Status && (self != Unary::Range || rpcs.api.is_auth_enabled()) {
            rpcs.api.wait_for_token(caller).await;
        }
        let client = (|| rpcs.api.budget_client(caller), rpcs.api.connection());
        let operations = self.count_operations(&rpcs.api, &request)?;
        let _decoded = rpcs.api.operations_permit(client, operations, request.len()).await?;
        let UnaryCall { only_reads, mut audit, handler } =
            self.start(rpcs, caller, codec, request)?;
        let started = Instant::now();
        let outcome = handler.await;
        if let Some((number, name)) = self.request_type(only_reads) {
            let durations = &rpcs.api.monitoring.metrics.rpc_durations;
            durations.observe(number, name, outcome.is_ok(), started.elapsed());
        }
        let encoded = match outcome {
            Ok((header, response)) => {
                if let Some(audit) = &mut audit {
                    audit.succeeded(header, &*response.message);
                }
                offload::encode(&rpcs.api, caller, codec, response, only_reads).await
            }
            Err(error) => Err(error),
        };
        if let (Some(audit), Err(error)) = (&mut audit, &encoded) {
            audit.failed(error);
        }
        encoded
    }
}

unary! {
    Range "/etcdserverpb.KV/Range" ["/v3/kv/range"] range;
    Put "/etcdserverpb.KV/Put" ["/v3/kv/put"] put;
    DeleteRange "/etcdserverpb.KV/DeleteRange" ["/v3/kv/deleterange"] delete_range;
    Txn "/etcdserverpb.KV/Txn" ["/v3/kv/txn"] txn;
    Compact "/etcdserverpb.KV/Compact" ["/v3/kv/compaction"] compact;
    LeaseGrant "/etcdserverpb.Lease/LeaseGrant" ["/v3/lease/grant"] lease_grant;
    LeaseRevoke "/etcdserverpb.Lease/LeaseRevoke" ["/v3/lease/revoke", "/v3/kv/lease/revoke"] lease_revoke;
    LeaseTimeToLive "/etcdserverpb.Lease/LeaseTimeToLive" ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"] lease_time_to_live;
    LeaseLeases "/etcdserverpb.Lease/LeaseLeases" ["/v3/lease/leases", "/v3/kv/lease/leases"] lease_leases;
    MemberAdd "/etcdserverpb.Cluster/MemberAdd" ["/v3/cluster/member/add"] member_add;
    MemberRemove "/etcdserverpb.Cluster/MemberRemove" ["/v3/cluster/member/remove"] member_remove;
    MemberUpdate "/etcdserverpb.Cluster/MemberUpdate" ["/v3/cluster/member/update"] member_update;
    MemberList "/etcdserverpb.Cluster/MemberList" ["/v3/cluster/member/list"] member_list;
    MemberPromote "/etcdserverpb.Cluster/MemberPromote" ["/v3/cluster/member/promote"] member_promote;
    Alarm "/etcdserverpb.Maintenance/Alarm" ["/v3/maintenance/alarm"] alarm;
    Status "/etcdserverpb.Maintenance/Status" ["/v3/maintenance/status"] status;
    Defragment "/etcdserverpb.Maintenance/Defragment" ["/v3/maintenance/defragment"] defragment;
    Hash "/etcdserverpb.Maintenance/Hash" ["/v3/maintenance/hash"] hash;
    HashKV "/etcdserverpb.Maintenance/HashKV" ["/v3/maintenance/hashkv"] hash_kv;
    GetWriteLimits "/callboardpb.Batch/GetWriteLimits" ["/v3/batch/getwritelimits"] get_write_limits;
    WriteKeys "/callboardpb.Batch/WriteKeys" ["/v3/batch/writekeys"] write_keys;
    OpenTrial "/callboardpb.Trials/OpenTrial" ["/v3/trials/open"] open_trial;
    UpdateTrial "/callboardpb.Trials/UpdateTrial" ["/v3/trials/update"] update_trial;
    ListTrials "/callboardpb.Trials/ListTrials" ["/v3/trials/list"] list_trials;
    RevisionTimes "/callboardpb.History/RevisionTimes" ["/v3/history/revisiontimes"] revision_times;
    ExpiringDirectories "/callboardpb.History/ExpiringDirectories" ["/v3/history/expiringdirectories"] expiring_directories;
    Changes "/callboardpb.History/Changes" ["/v3/history/changes"] changes;
    Differences "/callboardpb.History/Differences" ["/v3/history/differences"] differences;
    PurgedKeys "/callboardpb.History/PurgedKeys" ["/v3/history/purgedkeys"] purged_keys;
    ListTracked "/callboardpb.Tracking/ListTracked" ["/v3/tracking/listtracked"] list_tracked;
    Track "/callboardpb.Tracking/Track" ["/v3/tracking/track"] track;
    StoreCopy "/callboardpb.Backup/StoreCopy" ["/v3/backup/storecopy"] store_copy;
    RaiseRevision "/callboardpb.Migration/RaiseRevision" ["/v3/migration/raiserevision"] raise_revision;
    ImportUser "/callboardpb.Migration/ImportUser" ["/v3/migration/importuser"] import_user;
    RevokeToken "/callboardpb.Tokens/RevokeToken" ["/v3/tokens/revoke"] revoke_token;
    GetClusterVersion "/callboardpb.ClusterVersion/GetClusterVersion" ["/v3/clusterversion/get"] get_cluster_version;
    RaiseClusterVersion "/callboardpb.ClusterVersion/RaiseClusterVersion" ["/v3/clusterversion/raise"] raise_cluster_version;
    AddReplica "/callboardpb.Replicas/AddReplica" ["/v3/replicas/add"] add_replica;
    Confirm "/callboardpb.Watchers/Confirm" ["/v3/watchers/confirm"] confirm;
    MoveLeader "/etcdserverpb.Maintenance/MoveLeader" ["/v3/maintenance/transfer-leadership"] move_leader;
    Downgrade "/etcdserverpb.Maintenance/Downgrade" ["/v3/maintenance/downgrade"] downgrade;
    AuthEnable "/etcdserverpb.Auth/AuthEnable" ["/v3/auth/enable"] auth_enable;
    AuthDisable "/etcdserverpb.Auth/AuthDisable" ["/v3/auth/disable"] auth_disable;
    AuthStatus "/etcdserverpb.Auth/AuthStatus" ["/v3/auth/status"] auth_status;
    Authenticate "/etcdserverpb.Auth/Authenticate" ["/v3/auth/authenticate"] authenticate;
    UserAdd "/etcdserverpb.Auth/UserAdd" ["/v3/auth/user/add"] user_add;
    UserGet "/etcdserverpb.Auth/UserGet" ["/v3/auth/user/get"] user_get;
    UserList "/etcdserverpb.Auth/UserList" ["/v3/auth/user/list"] user_list;
    UserDelete "/etcdserverpb.Auth/UserDelete" ["/v3/auth/user/delete"] user_delete;
    UserChangePassword "/etcdserverpb.Auth/UserChangePassword" ["/v3/auth/user/changepw"] user_change_password;
    UserGrantRole "/etcdserverpb.Auth/UserGrantRole" ["/v3/auth/user/grant"] user_grant_role;
    UserRevokeRole "/etcdserverpb.Auth/UserRevokeRole" ["/v3/auth/user/revoke"] user_revoke_role;
    RoleAdd "/etcdserverpb.Auth/RoleAdd" ["/v3/auth/role/add"] role_add;
    RoleGet "/etcdserverpb.Auth/RoleGet" ["/v3/auth/role/get"] role_get;
    RoleList "/etcdserverpb.Auth/RoleList" ["/v3/auth/role/list"] role_list;
    RoleDelete "/etcdserverpb.Auth/RoleDelete" ["/v3/auth/role/delete"] role_delete;
    RoleGrantPermission "/etcdserverpb.Auth/RoleGrantPermission" ["/v3/auth/role/grant"] role_grant_permission;
    RoleRevokePermission "/etcdserverpb.Auth/RoleRevokePermission" ["/v3/auth/role/revoke"] role_revoke_permission;
    Lock "/v3lockpb.Lock/Lock" ["/v3/lock/lock"] lock;
    Unlock "/v3lockpb.Lock/Unlock" ["/v3/lock/unlock"] unlock;
    Campaign "/v3electionpb.Election/Campaign" ["/v3/election/campaign"] campaign;
    Proclaim "/v3electionpb.Election/Proclaim" ["/v3/election/proclaim"] proclaim;
    Leader "/v3electionpb.Election/Leader" ["/v3/election/leader"] leader;
    Resign "/v3electionpb.Election/Resign" ["/v3/election/resign"] resign;
}

/// An RPC with a response stream, and either a single request or a request stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streaming {
    RangeStream,
    Watch,
    LeaseKeepAlive,
    Snapshot,
    Observe,
}

impl Streaming {
    /// All streaming RPCs, each with its gRPC path and its gateway path, if any.
    pub const ALL: &[(Streaming, &str, Option<&str>)] = &[
        (Streaming::RangeStream, "/etcdserverpb.KV/RangeStream", None),
        (Streaming::Watch, "/etcdserverpb.Watch/Watch", Some("/v3/watch")),
        (
            Streaming::LeaseKeepAlive,
            "/etcdserverpb.Lease/LeaseKeepAlive",
            Some("/v3/lease/keepalive"),
        ),
        (
            Streaming::Snapshot,
            "/etcdserverpb.Maintenance/Snapshot",
            Some("/v3/maintenance/snapshot"),
        ),
        (Streaming::Observe, "/v3electionpb.Election/Observe", Some("/v3/election/observe")),
    ];

    /// Returns the RPC with this gRPC path.
    pub fn of_grpc(path: &str) -> Option<Streaming> {
        Self::ALL.iter().find(|(_, grpc, _)| *grpc == path).map(|row| row.0)
    }

    /// Returns the RPC with this gateway path.
    pub fn of_gateway(path: &str) -> Option<Streaming> {
        Self::ALL.iter().find(|(_, _, gateway)| *gateway == Some(path)).map(|row| row.0)
    }

    /// Returns the gRPC path.
    pub fn grpc_path(self) -> &'static str {
        Self::ALL.iter().find(|row| row.0 == self).map_or("", |row| row.1)
    }

    /// Whether the client sends a stream of requests.
    pub fn takes_stream(self) -> bool {
        matches!(self, Streaming::Watch | Streaming::LeaseKeepAlive)
    }

    /// Handles encoded requests and returns the encoded responses. If the client sends only one
    /// request, `requests` has one item.
    pub async fn call(
        self,
        rpcs: &RpcHandlers,
        caller: &RequestContext,
        codec: &'static dyn Codec,
        requests: RequestStream<Bytes>,
    ) -> Result<ResponseStream<EncodedMessages>, RpcError> {
        if let Err(mut error) = rpcs.api.require_data().map_err(RpcError::from) {
            // etcd's Go client would silently retry a snapshot on this member forever.
            if self == Streaming::Snapshot {
                error = error.with_code(Code::FailedPrecondition);
            }
            return Err(error);
        }
        if self != Streaming::Snapshot
            && let Err(mut error) = rpcs.api.reject_learner().map_err(RpcError::from)
        {
            // Clients still list a rejoining voter among their endpoints, and etcd's Go client
            // ends all its watches after any other code.
            if rpcs.api.published.availability().is(Unavailable::ReplacingVoter) {
                error = error.with_code(Code::Unavailable);
            }
            return Err(error);
        }
        rpcs.api.wait_for_token(caller).await;
        let enter = |class| rpcs.api.limits.acquire(class).map(Some);
        match self {
            Streaming::Watch => {
                // `watch` takes the permit itself, as it does for `/kv`.
                let encode = move |response: &WatchResponse, _: Option<&RpcError>| {
                    Ok(codec.encode(response))
                };
                let requests = decoded(codec, requests);
                let started_stream = rpcs.watch(caller, requests, encode, Some(codec));
                let is_grpc = codec.frame_head().is_some();
                let started_stream = started_stream.map_err(|error| match error {
                    RpcError::TooManyRequests if is_grpc => RpcError::TooManyStreams,
                    error => error,
                });
                let audit = rpcs.audit_stream(caller, &started_stream, || {
                    AuditedOperation::rejections_only("watch")
                });
                let responses = started_stream?;
                let Some(audit) = audit else { return Ok(responses) };
                Ok(Box::pin(responses.inspect(move |response| {
                    // A denial has already been logged with the keys of its watch.
                    if let Err(error @ (RpcError::TooManyRequests | RpcError::TooManyStreams)) =
                        response
                    {
                        audit.failed(error);
                    }
                })))
            }
            Streaming::LeaseKeepAlive => {
                let requests = decoded(codec, requests);
                let call = async {
                    let permit = enter(RequestClass::KeepAlives)?;
                    Ok((rpcs.lease_keep_alive(caller, requests).await?, permit))
                };
                let started_stream = call.await;
                let operation = || AuditedOperation::rejections_only("lease-keep-alive");
                let audit = rpcs.audit_stream(caller, &started_stream, operation);
                Ok(encoded(rpcs, codec, started_stream?, audit))
            }
            Streaming::RangeStream => {
                let request: RangeRequest = decode(codec, single_request(requests).await?)?;
                let keys = (request.key.clone(), request.range_end.clone());
                let call = async {
                    let permit = enter(RequestClass::Held)?;
                    Ok((rpcs.range_stream(caller, request).await?, permit))
                };
                let started_stream = call.await;
                let operation =
                    || AuditedOperation::rejections_only("range").range(&keys.0, &keys.1);
                let audit = rpcs.audit_stream(caller, &started_stream, operation);
                Ok(encoded(rpcs, codec, started_stream?, audit))
            }
            Streaming::Snapshot => {
                let request: SnapshotRequest = decode(codec, single_request(requests).await?)?;
                let call = async {
                    let permit = enter(RequestClass::Held)?;
                    Ok((rpcs.snapshot(caller, request).await?, permit))
                };
                let started_stream = call.await;
                let audit = rpcs.audit_stream(caller, &started_stream, || request.operation());
                Ok(encoded(rpcs, codec, started_stream?, audit))
            }
            Streaming::Observe => {
                let request: LeaderRequest = decode(codec, single_request(requests).await?)?;
                let name = request.name.clone();
                let call = async {
                    let permit = enter(RequestClass::Held)?;
                    Ok((rpcs.observe(caller, request).await?, permit))
                };
                let started_stream = call.await;
                let operation = || AuditedOperation::rejections_only("observe").key(&name);
                let audit = rpcs.audit_stream(caller, &started_stream, operation);
                Ok(encoded(rpcs, codec, started_stream?, audit))
            }
        }
    }
}

/// Returns the request of a single-request RPC, or an empty request if the client sent none.
async fn single_request(mut requests: RequestStream<Bytes>) -> Result<Bytes, RpcError> {
    requests.next().await.unwrap_or(Ok(Bytes::new()))
}

fn decoded<M>(codec: &'static dyn Codec, requests: RequestStream<Bytes>) -> RequestStream<M>
where
    M: prost::Message + Default + 'static,
{
    Box::pin(requests.map(move |request| decode(codec, request?)))
}

/// Encodes each response when the transport polls for it. Holds the permit until the stream ends.
fn encoded<M>(
    rpcs: &RpcHandlers,
    codec: &'static dyn Codec,
    (responses, permit): (ResponseStream<M>, Option<Permit>),
    audit: Option<Box<StreamAudit>>,
) -> ResponseStream<EncodedMessages>
where
    M: Encode,
{
    let api = rpcs.api.clone();
    let responses = responses.inspect(move |response| {
        let _permit = &permit;
        if let (Some(audit), Err(error)) = (&audit, response) {
            audit.failed(error);
        }
    });
    Box::pin(stream::unfold((responses, api), move |(mut responses, api)| async move {
        let encoded = match responses.next().await? {
            Ok(response) => {
                let budget = &api.budgets.read_responses;
                budget.wait_for_room(api.connection(), response.protobuf_len()).await;
                Ok(budget.track(api.connection(), codec.encode(&response)).into())
            }
            Err(error) => Err(error),
        };
        Some((encoded, (responses, api)))
    }))
}
