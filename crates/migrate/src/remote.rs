//! Carries out the engine's requests with RPCs. Those that can be repeated safely are retried.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use bytes::Bytes;
use callboard_client::rpc::{
    RpcError,
    api::{
        callboardpb::{ListTrialsRequest, RaiseRevisionRequest},
        etcdserverpb::{
            AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest,
            LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
            LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader,
            StatusRequest, TxnRequest,
            alarm_request::AlarmAction,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
        },
    },
    http_client,
    server_error::ServerErrorKind,
};
use callboard_common::{endpoint_failure::EndpointFailure, metric_names};
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;
use tonic::Code;

use crate::{
    cluster::{ALARM_MEMBERS, CALL_TIMEOUT, V3Cluster, access_of},
    engine::contract::{self, Access, Entry, Error, Identity, Lease, Operation, Page, Revision},
    watch::Watch,
};

/// How long to wait for the response to a renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The operations on each level of a nested transaction. The default `max-txn-ops` allows four levels.
const NESTED_MAX: usize = 32;

/// A connected cluster, as the engine sees it.
pub struct Remote<'a> {
    pub cluster: &'a V3Cluster<'a>,
    /// The watch that follows the cluster, between two requests for changes.
    watch: Cell<Option<Watch<'a>>>,
}

impl<'a> Remote<'a> {
    pub fn new(cluster: &'a V3Cluster<'a>) -> Remote<'a> {
        Remote { cluster, watch: Cell::new(None) }
    }

    /// Reads the quota from the metrics, which is the only way before etcd 3.6.
    async fn quota_metric(&self) -> Option<i64> {
        let (settings, endpoint) =
            (self.cluster.settings(), self.cluster.client().current_endpoint());
        let http = http_client::from_settings(settings).ok()?;
        let get = http_client::get(&http, settings, endpoint, "/metrics");
        let response = timeout(CALL_TIMEOUT, get).await.ok()?.ok()?;
        let mut lines = str::from_utf8(response.body()).ok()?.lines();
        let value = lines.find_map(|line| {
            line.strip_prefix(metric_names::ETCD_SERVER_QUOTA_BACKEND_BYTES)?.strip_prefix(' ')
        })?;
        value.parse::<f64>().ok().map(|bytes| bytes as i64)
    }
}

impl contract::Cluster for Remote<'_> {
    fn identity(&self) -> &Identity {
        &self.cluster.identity
    }

    async fn range(
        &self,
        key: Bytes,
        end: Bytes,
        revision: i64,
        limit: i64,
    ) -> Result<Page, Error> {
        if limit > 1 {
            // All keys are being read. Meanwhile, unread events would pile up in the connection.
            self.watch.take();
        }
        let request = RangeRequest { key, range_end: end, revision, limit, ..Default::default() };
        let response = self.cluster.call(request).await?;
        let Identity { name, id, .. } = self.identity();
        if response.header.is_some_and(|header| format!("{:x}", header.cluster_id) != *id) {
            return Err(Error::Failed(format!(
                "{name} is no longer the cluster {id}, as after a restore\n\
                 check which cluster has the right data before you run the command again"
            )));
        }
        let entries = response.kvs.into_iter().map(|key| Entry {
            key: key.key,
            value: key.value,
            lease: key.lease,
            create_revision: key.create_revision,
            mod_revision: key.mod_revision,
            version: key.version,
        });
        let revision = revision_of(response.header);
        Ok(Page { entries: entries.collect(), count: response.count, revision })
    }

    async fn commit(
        &self,
        guard: Option<Entry>,
        operations: Vec<Operation>,
    ) -> Result<Option<i64>, Error> {
        let mut request = TxnRequest::default();
        let mut require = |key: &Bytes, target: CompareTarget, value| {
            let (result, target_union) = (CompareResult::Equal.into(), Some(value));
            let (key, target, range_end) = (key.clone(), target.into(), Bytes::new());
            request.compare.push(Compare { result, target, key, range_end, target_union });
        };
        if let Some(Entry { key, value, mod_revision, .. }) = guard {
            require(&key, CompareTarget::Mod, TargetUnion::ModRevision(mod_revision));
            if mod_revision != 0 {
                require(&key, CompareTarget::Value, TargetUnion::Value(value));
            }
        }
        for Operation { key, range_end, content, expected } in operations {
            if let Some(revision) = expected {
                require(&key, CompareTarget::Mod, TargetUnion::ModRevision(revision));
            }
            let operation = match content {
                Some((value, lease)) => {
                    Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
                }
                None => Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                }),
            };
            request.success.push(RequestOp { request: Some(operation) });
        }
        // The largest values fit only in the smallest possible request.
        if let ([], [RequestOp { request: Some(Request::RequestPut(put)) }]) =
            (&request.compare[..], &request.success[..])
        {
            return Ok(Some(revision_of(self.cluster.try_call(put.clone()).await?.header)));
        }
        let response = match self.cluster.try_call(request.clone()).await.map_err(Error::from) {
            Err(Error::TooManyOperations) if request.success.len() > NESTED_MAX => {
                self.cluster.try_call(nest(request)).await?
            }
            result => result?,
        };
        Ok(response.succeeded.then(|| revision_of(response.header)))
    }

    async fn changes(
        &self,
        after: i64,
        with_previous: bool,
        wait: Duration,
    ) -> Result<Vec<Revision>, Error> {
        if with_previous {
            let revisions = Watch::open(self.cluster, after, true).await?.next(wait).await?;
            // The revisions exist, so their response may be too large to arrive in that time.
            self.cluster.needs_fragments.update(|it| it || revisions.is_empty());
            return Ok(revisions);
        }
        let mut watch = match self.watch.take().filter(|watch| watch.continues(after)) {
            Some(watch) if watch.is_on_current_member() => watch,
            // The engine must learn of an outage, even if the other requests were retried.
            Some(_) => return Err(Error::Unavailable),
            None => Watch::open(self.cluster, after, false).await?,
        };
        let revisions = watch.next(wait).await?;
        self.watch.set(Some(watch));
        Ok(revisions)
    }

    async fn leases(&self) -> Result<Option<BTreeSet<i64>>, Error> {
        let response = unless(Code::Unimplemented, self.cluster.call(LeaseLeasesRequest {}).await)?;
        Ok(response.map(|response| response.leases.iter().map(|lease| lease.id).collect()))
    }

    async fn lease(&self, id: i64, keys: bool) -> Result<Option<Lease>, Error> {
        let response = self.cluster.call(LeaseTimeToLiveRequest { id, keys }).await;
        let lease = unless(Code::NotFound, response)?.filter(|lease| lease.granted_ttl > 0);
        Ok(lease.map(|it| Lease {
            ttl: it.ttl,
            granted_ttl: it.granted_ttl,
            term: it.header.map_or(0, |header| header.raft_term),
            keys: it.keys,
        }))
    }

    async fn grant(&self, id: i64, ttl: i64) -> Result<(), Error> {
        match self.cluster.call(LeaseGrantRequest { id, ttl }).await {
            Err(error) if !error.is(ServerErrorKind::Exists) => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn revoke(&self, id: i64) -> Result<i64, Error> {
        match unless(Code::NotFound, self.cluster.try_call(LeaseRevokeRequest { id }).await)? {
            Some(response) => Ok(revision_of(response.header)),
            None => Ok(self.cluster.revision().await?),
        }
    }

    async fn renew(&self, ids: &[i64]) -> Result<Vec<(i64, i64)>, Error> {
        if ids.is_empty() {
            return Ok(Vec::new()); // a server sends no headers before its first response
        }
        let client = self.cluster.client();
        let endpoint = client.current_endpoint();
        let stalled = |_| self.cluster.timed_out(RENEWAL_TIMEOUT);
        let requests: Vec<_> = ids.iter().map(|&id| LeaseKeepAliveRequest { id }).collect();
        let renewals: Result<Vec<_>, RpcError> = async {
            // Closing the request stream may end the response stream early.
            let opening =
                client.stream_from(endpoint, stream::iter(requests).chain(stream::pending()));
            let mut responses = timeout(RENEWAL_TIMEOUT, opening).await.map_err(stalled)??;
            let mut renewals = Vec::new();
            while renewals.len() < ids.len() {
                let response =
                    timeout(RENEWAL_TIMEOUT, responses.message()).await.map_err(stalled)?;
                let response = response.map_err(|status| client.failed(endpoint, &status))?;
                let response = response.ok_or_else(|| {
                    RpcError::unreachable(endpoint, EndpointFailure::other("closed"))
                })?;
                renewals.push((response.ttl, revision_of(response.header)));
            }
            Ok(renewals)
        }
        .await;
        // The other requests reveal an error that is not temporary.
        renewals.map_err(|error| {
            self.cluster.note_failure(&error);
            Error::Unavailable
        })
    }

    async fn access(&self) -> Result<Access, Error> {
        Ok(access_of(&self.cluster.call(AlarmRequest::default()).await?.alarms))
    }

    async fn set_alarm(&self, access: Access, is_raised: bool) -> Result<(), Error> {
        let action = if is_raised { AlarmAction::Activate } else { AlarmAction::Deactivate };
        for (_, member_id) in ALARM_MEMBERS.into_iter().filter(|it| it.0 == access) {
            let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
            self.cluster.call(AlarmRequest { action, member_id, alarm }).await?;
        }
        Ok(())
    }

    async fn space(&self) -> Result<Option<(i64, i64)>, Error> {
        let status = self.cluster.call(StatusRequest {}).await?;
        let quota = match status.db_size_quota {
            0 => self.quota_metric().await,
            quota => Some(quota),
        };
        Ok(quota.map(|quota| (status.db_size, if quota > 0 { quota } else { i64::MAX })))
    }

    async fn raise_revision(&self, revision: i64) -> Result<Option<i64>, Error> {
        let response = self.cluster.try_call(RaiseRevisionRequest { revision }).await;
        Ok(unless(Code::Unimplemented, response)?.map(|it| it.previous_revision))
    }

    async fn open_trial(&self) -> Result<Option<i64>, Error> {
        if !self.cluster.is_callboard {
            return Ok(None);
        }
        let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
        let request = ListTrialsRequest { key, range_end, ended_after: i64::MAX, ..<_>::default() };
        Ok(self.cluster.call(request).await?.open.first().map(|trial| trial.revision))
    }

    async fn compact(&self, revision: i64) -> Result<(), Error> {
        match self.cluster.call(CompactionRequest { revision, physical: false }).await {
            Err(error) if !error.is(ServerErrorKind::Compacted) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Groups the operations into nested transactions. `max-txn-ops` limits the sum of their lengths on a
/// path through that tree, so the largest revision of Callboard fits in one revision of etcd.
fn nest(mut request: TxnRequest) -> TxnRequest {
    while request.success.len() > NESTED_MAX {
        let groups = request.success.chunks(NESTED_MAX).map(|operations| {
            let group = TxnRequest { success: operations.to_vec(), ..TxnRequest::default() };
            RequestOp { request: Some(Request::RequestTxn(group)) }
        });
        request.success = groups.collect();
    }
    request
}

fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Turns a rejection with `code` into `None`.
fn unless<T>(code: Code, response: Result<T, RpcError>) -> Result<Option<T>, RpcError> {
    match response {
        Err(error) if error.code() == Some(code) => Ok(None),
        response => response.map(Some),
    }
}
