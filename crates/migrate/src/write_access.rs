//! Runs whenever the command exits: undoes an incomplete switchover, and reports which cluster
//! accepts writes.

use std::time::Duration;

use callboard_client::rpc::api::etcdserverpb::AlarmRequest;
use callboard_common::quoting::shell_quoted;
use futures_util::{FutureExt as _, future::select_ok};
use tokio::time::timeout;

use crate::{
    cluster::{V3Cluster, access_of},
    engine::{
        Status, cancel,
        contract::{Access, Host},
    },
    remote::Remote,
};

/// How long to try to unblock a cluster.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a cluster's alarms.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Unblocks a cluster if `status` says that this process blocked it for an incomplete switchover,
/// and describes whether it accepts writes. `role` is "old" or "new". After a failure, this
/// includes how to unblock it.
pub async fn settle(
    cluster: &V3Cluster<'_>,
    host: &impl Host,
    status: &Status,
    role: &str,
    has_failed: bool,
) -> String {
    let name = cluster.name();
    let subject = format!("the {role} cluster ({name})");
    let remedy = format!(
        "to unblock it, run `callboard --endpoints {} alarm disarm` with its credentials",
        shell_quoted(&name)
    );
    let was_blocked = status.must_unblock.get();
    let remote = Remote::new(cluster);
    let unblock = timeout(UNBLOCK_TIMEOUT, cancel(&remote, host, status));
    if was_blocked && !matches!(unblock.await, Ok(Ok(()))) {
        return format!("{subject} could not be unblocked and may still reject writes; {remedy}");
    }
    let client = cluster.client();
    let queries = client.endpoints().iter().map(|endpoint| {
        client.call_endpoint(endpoint, AlarmRequest::default(), QUERY_TIMEOUT).boxed_local()
    });
    let access = select_ok(queries).await.map(|(response, _)| access_of(&response.alarms));
    match access {
        Ok(Access::Accepted) if was_blocked => {
            format!("the switch was canceled: {subject} accepts writes again")
        }
        Ok(Access::Accepted) => format!("{subject} accepts writes"),
        Ok(access) if access.is_cutover() && !cluster.identity.is_blockable => {
            format!("{subject} accepts writes")
        }
        Ok(Access::Switching) if has_failed => format!("{subject} rejects writes; {remedy}"),
        Ok(Access::Switched) if has_failed => {
            format!(
                "{subject} rejects writes because of a cutover; repeating it confirms the result"
            )
        }
        Ok(Access::Switching | Access::Switched | Access::Finished) => {
            format!("{subject} rejects writes")
        }
        Ok(Access::Full) => format!("{subject} rejects writes because of a NOSPACE alarm"),
        Ok(Access::Corrupt) => format!("{subject} rejects writes because of a CORRUPT alarm"),
        Err(error) => format!("cannot tell whether {subject} accepts writes: {error}"),
    }
}
