//! Metrics for the keyspace and v2 operations.

use callboard_common::{capacity::capacity, metric_names};

use super::load;
use crate::{
    metrics::{
        Kind::{Counter, Gauge},
        Page,
    },
    service::{ApiContext, quota::needed_for},
    storage::mvcc::{auth::GUEST, kept::KeptVersions},
    types::ClusterVersion,
};

fn write_cluster_version(page: &mut Page, version: ClusterVersion) {
    let (version, latest) = (version.to_string(), ClusterVersion::LATEST.to_string());
    let help = "The cluster version, and the latest one that this member supports. Always 1.";
    page.family(Gauge, metric_names::CLUSTER_VERSION_INFO, help)
        .sample(&[("version", version.as_str()), ("latest", latest.as_str())], 1);
}

/// Writes the metrics from the published state and the v2 statistics.
pub fn write(page: &mut Page, api: &ApiContext) {
    let state = api.published.state.load();
    write_cluster_version(page, state.cluster_version());
    let bytes = state.size_bytes();
    // There is no fragmentation: all allocated bytes are in use.
    page.gauge(
        metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_BYTES,
        "Total size of the underlying database physically allocated in bytes.",
        bytes,
    );
    page.gauge(
        metric_names::ETCD_MVCC_DB_TOTAL_SIZE_IN_USE_IN_BYTES,
        "Total size of the underlying database logically in use in bytes.",
        bytes,
    );
    let help = "Current backend storage quota size in bytes.";
    let mut family = page.family(Gauge, metric_names::ETCD_SERVER_QUOTA_BACKEND_BYTES, help);
    match api.settings.quota_backend_bytes {
        Some(quota) => family.sample(&[], quota),
        None => family.float(&[], -1.0),
    }
    page.gauge(
        metric_names::MVCC_HISTORY_BYTES,
        "Approximate bytes that only history uses. Compaction frees them.",
        state.history_bytes(),
    );
    page.gauge(
        metric_names::TRACKED_BYTES,
        "Approximate bytes of the versions of tracked keys. Compaction does not free them.",
        state.kept().map_or(0, KeptVersions::size_bytes),
    );
    page.gauge(
        metric_names::OPEN_TRIALS,
        "Deployments that the cluster reverts unless their jobs accept them.",
        state.trials().open().len() as u64,
    );
    page.counter(
        metric_names::TRACKED_DISCARDED_VERSIONS_TOTAL,
        "Versions of tracked keys that writes have pushed beyond the size limit.",
        state.kept().map_or(0, KeptVersions::discarded),
    );
    page.gauge(
        metric_names::TRACKED_DISCARDS_FROM_LARGEST,
        "Whether the size limit discards versions from the prefix that uses the most.",
        state.kept().is_some_and(|kept| kept.discards_from_largest).into(),
    );
    let memory = &api.published.memory;
    page.gauge(
        metric_names::MEMORY_DATA_BYTES,
        "Estimated memory of the keys, leases, history, kept versions and service catalog.",
        memory.data_bytes(&state),
    );
    page.gauge(
        metric_names::MEMORY_CAPACITY_BYTES,
        "Memory that the data may take on this member; 0 if unknown.",
        memory.limit(api.published.identity.member_id).map_or(0, capacity),
    );
    page.gauge(
        metric_names::MEMORY_LARGEST_WRITE_BYTES,
        "Free capacity that a write of max-request-bytes needs on every voter.",
        needed_for(api.settings.max_request_bytes as u64),
    );
    let mut smallest = page.family(
        Gauge,
        metric_names::MEMORY_SMALLEST_VOTER_BYTES,
        "Memory of the voter that limits the data, even if that voter is down.",
    );
    if let Some((id, bytes)) = memory.smallest_voter(&state) {
        smallest.sample(&[("member_id", &format!("{id:x}"))], bytes);
    }
    // Short reads finish before they could be counted.
    page.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "Large reads in flight.",
        api.budgets.large_reads.running() as u64,
    );
    page.gauge(
        "etcd_debugging_auth_revision",
        "The current revision of auth store.",
        state.auth().revision(),
    );
    let help = "Always 1, with a hash of the key that verifies JWTs, or none for simple tokens.";
    page.family(Gauge, metric_names::AUTH_TOKEN_KEY_INFO, help)
        .by("id", [(api.authenticator.token_key_id().unwrap_or("none"), 1)]);
    let is_open = state.auth().enabled() && api.settings.enable_v2;
    let guest = state.auth().roles().get(GUEST).filter(|_| is_open);
    let granted = || guest.iter().flat_map(|role| &role.permissions);
    let help = "Key ranges that v2 clients can access without credentials.";
    let mut family = page.family(Gauge, metric_names::AUTH_ANONYMOUS_RANGES, help);
    family.sample(&[("access", "read")], granted().filter(|it| it.read).count() as u64);
    family.sample(&[("access", "write")], granted().filter(|it| it.write).count() as u64);
    page.counter(
        "etcd_debugging_mvcc_range_total",
        "Total number of ranges seen by this member.",
        api.monitoring.metrics.mvcc_ranges.get(),
    );
    page.gauge(
        metric_names::ETCD_DEBUGGING_MVCC_KEYS_TOTAL,
        "Total number of keys.",
        state.key_count() as u64,
    );
    page.gauge(
        metric_names::ETCD_DEBUGGING_MVCC_CURRENT_REVISION,
        "The current revision of store.",
        state.revision.0,
    );
    page.gauge(
        metric_names::ETCD_DEBUGGING_MVCC_COMPACT_REVISION,
        "The revision of the last compaction in store.",
        state.compacted.0,
    );
    let stats = &api.monitoring.v2_stats;
    let watchers = load(&stats.watchers);
    let of_v3 = u64::try_from(api.monitoring.metrics.watchers.get()).unwrap_or(0);
    page.gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", watchers + of_v3);
    page.gauge("etcd_debugging_store_watchers", "Count of currently active watchers.", watchers);
    page.counter(
        "etcd_debugging_store_watch_requests_total",
        "Total number of incoming watch requests (new or reestablished).",
        api.monitoring.metrics.v2_watches(),
    );
    page.counter(
        "etcd_debugging_store_expires_total",
        "Total number of expired keys.",
        load(&stats.expires),
    );
    let help = "Total number of reads action by (get/getRecursive), local to this member.";
    page.family(Counter, "etcd_debugging_store_reads_total", help)
        .by("action", [("get", load(&stats.gets.success))]);
    let help = "Failed read actions by (get/getRecursive), local to this member.";
    page.family(Counter, "etcd_debugging_store_reads_failed_total", help)
        .by("action", [("get", load(&stats.gets.fail))]);
    let writes = [
        ("set", &stats.sets),
        ("create", &stats.creates),
        ("update", &stats.updates),
        ("delete", &stats.deletes),
        ("compareAndSwap", &stats.compare_and_swaps),
        ("compareAndDelete", &stats.compare_and_deletes),
    ];
    let help = "Total number of writes (e.g. set/compareAndDelete) seen by this member.";
    page.family(Counter, "etcd_debugging_store_writes_total", help)
        .by("action", writes.map(|(action, tally)| (action, load(&tally.success))));
    let help = "Failed write actions (e.g. set/compareAndDelete), seen by this member.";
    page.family(Counter, "etcd_debugging_store_writes_failed_total", help)
        .by("action", writes.map(|(action, tally)| (action, load(&tally.fail))));
}
