//! Sample requests for every RPC, with the access that each requires. They have no significant side
//! effects.
//!
//! The users are root, bob (who can read and write keys below `in/`) and eve (who has no role).

use bytes::Bytes;
use callboard::http::v3::{
    methods::{Streaming, Unary},
    pb::{
        callboardpb::{
            AddReplicaRequest, ChangesRequest, ConfirmRequest, DifferencesRequest,
            ExpiringDirectoriesRequest, GetClusterVersionRequest, GetWriteLimitsRequest,
            ImportUserRequest, KeyWrite, ListTrackedRequest, ListTrialsRequest, OpenTrialRequest,
            PurgedKeysRequest, RaiseClusterVersionRequest, RaiseRevisionRequest,
            RevisionTimesRequest, RevokeTokenRequest, StoreCopyRequest, TrackRequest,
            UpdateTrialRequest, WatchedRange, WriteKeysRequest,
        },
        etcdserverpb as pb, v3electionpb, v3lockpb,
    },
};
use prost::Message;
use serde::Serialize;

/// The minimum access that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub enum Access {
    /// None: works without a user name.
    Anyone,
    /// A user, or a certificate that names none.
    Credentials,
    AnyUser,
    /// Read and write access to `in/`.
    Bob,
    Root,
}

/// A request and the access that it needs.
pub struct SampleRequest {
    /// The request in Protobuf.
    pub message: Vec<u8>,
    /// The request as JSON, for the gateway.
    pub json: Bytes,
    /// The access that the request needs.
    pub access: Access,
}

impl SampleRequest {
    fn new<M: Message + Serialize>(access: Access, message: &M) -> SampleRequest {
        let json = serde_json::to_vec(message).expect("the request can be written as JSON").into();
        SampleRequest { message: message.encode_to_vec(), json, access }
    }
}

/// Returns a request that writes a key.
pub fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..pb::PutRequest::default() }
}

/// Returns a sample request for an RPC. Locks and elections use `name` in their keys.
///
/// A new RPC needs an entry here.
pub fn sample_request(rpc: Unary, name: &str) -> SampleRequest {
    let key = || Bytes::from("in/k");
    macro_rules! of {
        ($access:ident $message:expr) => {
            SampleRequest::new(Access::$access, &$message)
        };
    }
    let absent = String::from("absent");
    match rpc {
        Unary::Range => of!(Bob pb::RangeRequest { key: key(), ..Default::default() }),
        Unary::Put => of!(Bob put("in/k")),
        Unary::DeleteRange => of!(Bob pb::DeleteRangeRequest { key: key(), ..Default::default() }),
        Unary::Txn => of!(Bob pb::TxnRequest {
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put("in/t"))),
            }],
            ..Default::default()
        }),
        Unary::Compact => {
            of!(Root pb::CompactionRequest { revision: 1 << 40, ..Default::default() })
        }
        Unary::LeaseGrant => of!(AnyUser pb::LeaseGrantRequest { ttl: 60, id: 0 }),
        Unary::LeaseRevoke => of!(AnyUser pb::LeaseRevokeRequest { id: 404 }),
        Unary::LeaseTimeToLive => of!(AnyUser pb::LeaseTimeToLiveRequest { id: 404, keys: true }),
        Unary::LeaseLeases => of!(AnyUser pb::LeaseLeasesRequest {}),
        Unary::MemberAdd => of!(Root pb::MemberAddRequest::default()),
        Unary::AddReplica => of!(Root AddReplicaRequest::default()),
        Unary::MemberRemove => of!(Root pb::MemberRemoveRequest { id: 404 }),
        Unary::MemberUpdate => of!(Root pb::MemberUpdateRequest { id: 404, ..Default::default() }),
        Unary::MemberList => of!(Credentials pb::MemberListRequest::default()),
        Unary::MemberPromote => of!(Root pb::MemberPromoteRequest { id: 404 }),
        Unary::Alarm => of!(Root pb::AlarmRequest { action: 2, alarm: 1, member_id: 404 }),
        Unary::Status => of!(Credentials pb::StatusRequest {}),
        Unary::Defragment => of!(Root pb::DefragmentRequest {}),
        Unary::Hash => of!(Root pb::HashRequest {}),
        Unary::HashKV => of!(Root pb::HashKvRequest { revision: 0 }),
        Unary::RevisionTimes => {
            let request = RevisionTimesRequest { revisions: vec![2], ..Default::default() };
            of!(AnyUser request)
        }
        Unary::ExpiringDirectories => {
            of!(Bob ExpiringDirectoriesRequest { key: key(), ..Default::default() })
        }
        Unary::Changes => of!(Bob ChangesRequest { key: key(), ..Default::default() }),
        Unary::Differences => of!(Bob DifferencesRequest { key: key(), ..Default::default() }),
        Unary::GetWriteLimits => of!(AnyUser GetWriteLimitsRequest {}),
        Unary::WriteKeys => of!(Bob WriteKeysRequest {
            writes: vec![KeyWrite { key: key(), ..Default::default() }],
        }),
        Unary::OpenTrial => of!(Bob OpenTrialRequest {
            writes: vec![KeyWrite { key: key(), mod_revision: 1, ..Default::default() }],
            ..Default::default()
        }),
        Unary::UpdateTrial => of!(AnyUser UpdateTrialRequest::default()),
        Unary::ListTrials => of!(Bob ListTrialsRequest { key: key(), ..Default::default() }),
        Unary::RevokeToken => of!(AnyUser RevokeTokenRequest::default()),
        Unary::PurgedKeys => of!(Bob PurgedKeysRequest { keys: vec![key()], revision: 0 }),
        Unary::Confirm => of!(Bob ConfirmRequest {
            watcher: "web-1".into(),
            ranges: vec![WatchedRange { key: key(), ..Default::default() }],
            revision: i64::MAX, // so that the call is not held
            ..Default::default()
        }),
        Unary::ListTracked => of!(Root ListTrackedRequest {}),
        Unary::Track => of!(Root TrackRequest { action: 1, ..Default::default() }),
        Unary::GetClusterVersion => of!(Root GetClusterVersionRequest {}),
        Unary::RaiseClusterVersion => of!(Root RaiseClusterVersionRequest {}),
        Unary::StoreCopy => of!(Root StoreCopyRequest {}),
        Unary::RaiseRevision => of!(Root RaiseRevisionRequest { revision: 0 }),
        Unary::ImportUser => {
            of!(Root ImportUserRequest { name: absent.clone(), password_hash: String::new() })
        }
        Unary::MoveLeader => of!(Root pb::MoveLeaderRequest { target_id: 404 }),
        Unary::Downgrade => of!(Root pb::DowngradeRequest::default()),
        Unary::AuthEnable => of!(Root pb::AuthEnableRequest {}),
        Unary::AuthDisable => of!(Root pb::AuthDisableRequest {}),
        Unary::AuthStatus => of!(Anyone pb::AuthStatusRequest {}),
        Unary::Authenticate => of!(Anyone pb::AuthenticateRequest {
            name: "bob".into(),
            password: "pw-bob".into()
        }),
        Unary::UserAdd => {
            of!(Root pb::AuthUserAddRequest { name: "eve".into(), ..Default::default() })
        }
        Unary::UserGet => of!(Bob pb::AuthUserGetRequest { name: "bob".into() }),
        Unary::UserList => of!(Root pb::AuthUserListRequest {}),
        Unary::UserDelete => of!(Root pb::AuthUserDeleteRequest { name: absent.clone() }),
        Unary::UserChangePassword => {
            of!(Root pb::AuthUserChangePasswordRequest { name: absent.clone(), ..Default::default() })
        }
        Unary::UserGrantRole => {
            of!(Root pb::AuthUserGrantRoleRequest { user: absent.clone(), role: "r".into() })
        }
        Unary::UserRevokeRole => {
            of!(Root pb::AuthUserRevokeRoleRequest { name: absent.clone(), role: "r".into() })
        }
        Unary::RoleAdd => of!(Root pb::AuthRoleAddRequest { name: "r".into() }),
        Unary::RoleGet => of!(Bob pb::AuthRoleGetRequest { role: "r".into() }),
        Unary::RoleList => of!(Root pb::AuthRoleListRequest {}),
        Unary::RoleDelete => of!(Root pb::AuthRoleDeleteRequest { role: absent.clone() }),
        Unary::RoleGrantPermission => {
            of!(Root pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: None })
        }
        Unary::RoleRevokePermission => {
            of!(Root pb::AuthRoleRevokePermissionRequest { role: absent.clone(), ..Default::default() })
        }
        Unary::Lock => {
            of!(Bob v3lockpb::LockRequest { name: format!("in/lock/{name}").into(), lease: 0 })
        }
        Unary::Unlock => of!(Bob v3lockpb::UnlockRequest { key: "in/lock/1".into() }),
        Unary::Campaign => {
            of!(Bob v3electionpb::CampaignRequest {
                name: format!("in/e/{name}").into(),
                ..Default::default()
            })
        }
        Unary::Proclaim | Unary::Resign => {
            let leader = v3electionpb::LeaderKey {
                name: "in/e".into(),
                key: "in/e/1".into(),
                rev: 1,
                lease: 1,
            };
            if rpc == Unary::Proclaim {
                let request = v3electionpb::ProclaimRequest {
                    leader: Some(leader),
                    ..v3electionpb::ProclaimRequest::default()
                };
                return of!(Bob request);
            }
            of!(Bob v3electionpb::ResignRequest { leader: Some(leader.clone()) })
        }
        Unary::Leader => of!(Bob v3electionpb::LeaderRequest { name: "in/e".into() }),
    }
}

/// Returns a request to keys outside `in/`, which only root may access; `None` for RPCs without
/// keys.
pub fn forbidden_request(rpc: Unary, name: &str) -> Option<SampleRequest> {
    let key = || Bytes::from("out/k");
    macro_rules! of {
        ($message:expr) => {
            Some(SampleRequest::new(Access::Root, &$message))
        };
    }
    match rpc {
        Unary::Range => of!(pb::RangeRequest { key: key(), ..Default::default() }),
        Unary::ExpiringDirectories => {
            of!(ExpiringDirectoriesRequest { key: key(), ..Default::default() })
        }
        Unary::Confirm => of!(ConfirmRequest {
            watcher: "web-1".into(),
            ranges: vec![WatchedRange { key: key(), ..Default::default() }],
            revision: i64::MAX,
            ..Default::default()
        }),
        Unary::Put => of!(put("out/k")),
        Unary::DeleteRange => of!(pb::DeleteRangeRequest { key: key(), ..Default::default() }),
        Unary::PurgedKeys => {
            of!(PurgedKeysRequest { keys: vec!["in/t".into(), key()], revision: 0 })
        }
        Unary::RevisionTimes => of!(RevisionTimesRequest { key: key(), ..Default::default() }),
        Unary::WriteKeys => of!(WriteKeysRequest {
            writes: ["in/t".into(), key()].map(|key| KeyWrite { key, ..Default::default() }).into(),
        }),
        Unary::Txn => of!(pb::TxnRequest {
            success: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put("in/t"))),
            }],
            failure: vec![pb::RequestOp {
                request: Some(pb::request_op::Request::RequestPut(put("out/t"))),
            }],
            ..Default::default()
        }),
        Unary::Lock => {
            of!(v3lockpb::LockRequest { name: format!("out/lock/{name}").into(), lease: 0 })
        }
        Unary::Campaign => of!(v3electionpb::CampaignRequest {
            name: format!("out/e/{name}").into(),
            ..Default::default()
        }),
        Unary::Leader => of!(v3electionpb::LeaderRequest { name: "out/e".into() }),
        _ => None,
    }
}

/// Like [`forbidden_request`], for streaming RPCs.
pub fn forbidden_streaming_request(rpc: Streaming) -> Option<SampleRequest> {
    let key = || Bytes::from("out/k");
    match rpc {
        Streaming::RangeStream => Some(SampleRequest::new(
            Access::Root,
            &pb::RangeRequest { key: key(), ..Default::default() },
        )),
        Streaming::Watch => {
            let create = pb::WatchCreateRequest { key: key(), ..Default::default() };
            let union = pb::watch_request::RequestUnion::CreateRequest(create);
            Some(SampleRequest::new(Access::Root, &pb::WatchRequest { request_union: Some(union) }))
        }
        _ => None,
    }
}

/// Like [`sample_request`], for streaming RPCs. Only the first response matters.
pub fn sample_streaming_request(rpc: Streaming) -> SampleRequest {
    let key = || Bytes::from("in/k");
    match rpc {
        Streaming::RangeStream => {
            SampleRequest::new(Access::Bob, &pb::RangeRequest { key: key(), ..Default::default() })
        }
        Streaming::Watch => {
            let create = pb::WatchCreateRequest { key: key(), ..Default::default() };
            let union = pb::watch_request::RequestUnion::CreateRequest(create);
            SampleRequest::new(Access::Bob, &pb::WatchRequest { request_union: Some(union) })
        }
        Streaming::LeaseKeepAlive => {
            SampleRequest::new(Access::AnyUser, &pb::LeaseKeepAliveRequest { id: 404 })
        }
        Streaming::Snapshot => SampleRequest::new(Access::Root, &pb::SnapshotRequest::default()),
        Streaming::Observe => {
            SampleRequest::new(Access::Bob, &v3electionpb::LeaderRequest { name: "in".into() })
        }
    }
}
