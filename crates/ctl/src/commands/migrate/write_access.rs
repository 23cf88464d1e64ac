//! Runs whenever the command exits: undoes an incomplete switchover, and reports which cluster
//! accepts writes.

use std::time::Duration;

use futures_util::{FutureExt as _, future::select_ok};
use tokio::time::timeout;

use super::cluster::{Cluster, WriteAccess};
use crate::{input::quoting::shell_quoted, rpc::api::etcdserverpb::AlarmRequest};

/// How long to try to unblock a cluster.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a cluster's alarms.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Unblocks a cluster that this process blocked for an incomplete switchover, and describes whether
/// it accepts writes. `role` is "old" or "new". After a failure, this includes how to unblock it.
pub async fn settle(cluster: &Cluster<'_>, role: &str, has_failed: bool) -> String {
    let name = cluster.name();
    let subject = format!("the {role} cluster ({name})");
    let remedy = format!(
        "to unblock it, run `callboard --endpoints {} alarm disarm` with its credentials",
        shell_quoted(&name)
    );
    let was_blocked = cluster.must_unblock.get();
    let unblock = timeout(UNBLOCK_TIMEOUT, cluster.set_read_only(false));
    if was_blocked && !matches!(unblock.await, Ok(Ok(()))) {
        return format!("{subject} could not be unblocked and may still reject writes; {remedy}");
    }
    let client = cluster.client();
    let queries = client.endpoints().iter().map(|endpoint| {
        client.call_endpoint(endpoint, AlarmRequest::default(), QUERY_TIMEOUT).boxed_local()
    });
    let access = select_ok(queries).await.map(|(response, _)| WriteAccess::of(&response.alarms));
    match access {
        Ok(WriteAccess::Accepted) if was_blocked => {
            format!("the switch was canceled: {subject} accepts writes again")
        }
        Ok(WriteAccess::Accepted) => format!("{subject} accepts writes"),
        Ok(WriteAccess::Blocked) if !cluster.is_blockable => format!("{subject} accepts writes"),
        Ok(WriteAccess::Blocked) if has_failed => format!("{subject} rejects writes; {remedy}"),
        Ok(WriteAccess::Blocked) => format!("{subject} rejects writes"),
        Ok(WriteAccess::Full) => format!("{subject} rejects writes because of a NOSPACE alarm"),
        Ok(WriteAccess::Corrupt) => format!("{subject} rejects writes because of a CORRUPT alarm"),
        Err(error) => format!("cannot tell whether {subject} accepts writes: {error}"),
    }
}
