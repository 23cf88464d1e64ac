//! The cluster ID and index headers of v2 API responses.

use std::cell::RefCell;

use actix_http::header::{HeaderName, HeaderValue};

use crate::{
    http::response::{ApiResponse, LastValue},
    service::ApiContext,
};

const X_ETCD_CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// The header that carries the revision of a response.
pub const X_ETCD_INDEX: HeaderName = HeaderName::from_static("x-etcd-index");
const X_RAFT_INDEX: HeaderName = HeaderName::from_static("x-raft-index");
const X_RAFT_TERM: HeaderName = HeaderName::from_static("x-raft-term");

#[derive(Default)]
struct LastValues {
    cluster_id: LastValue,
    index: LastValue,
    raft_index: LastValue,
    raft_term: LastValue,
}

thread_local! {
    static LAST: RefCell<LastValues> = RefCell::default();
}

/// Sets `X-Etcd-Cluster-Id` to the cluster ID in hex.
pub fn set_cluster_id(response: &mut ApiResponse, api: &ApiContext) {
    let hex = |id| HeaderValue::try_from(format!("{id:x}")).expect("hex digits are valid");
    let id = api.published.identity.cluster_id.0;
    let value = LAST.with_borrow_mut(|last| last.cluster_id.get(id, hex));
    response.headers_mut().insert(X_ETCD_CLUSTER_ID, value);
}

/// Sets `X-Etcd-Cluster-Id`, the given `X-Etcd-Index` and the current Raft index and term.
pub fn set_indexes(response: &mut ApiResponse, api: &ApiContext, index: u64) {
    set_cluster_id(response, api);
    let (headers, raft) = (response.headers_mut(), &api.published.raft);
    LAST.with_borrow_mut(|last| {
        headers.insert(X_ETCD_INDEX, last.index.get(index, HeaderValue::from));
        headers.insert(X_RAFT_INDEX, last.raft_index.get(raft.commit().0, HeaderValue::from));
        headers.insert(X_RAFT_TERM, last.raft_term.get(raft.term().0, HeaderValue::from));
    });
}
