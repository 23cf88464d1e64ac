//! The names of the metrics that members write and that `doctor`, `top` and other code read.
//! docs/metrics.md describes them. A constant is the name without the prefix `callboard_`.

pub const AUDIT_DROPPED_TOTAL: &str = "callboard_audit_dropped_total";
pub const AUTH_ANONYMOUS_RANGES: &str = "callboard_auth_anonymous_ranges";
pub const AUTH_TOKEN_KEY_INFO: &str = "callboard_auth_token_key_info";
pub const BACKUP_BYTES_TOTAL: &str = "callboard_backup_bytes_total";
pub const BACKUP_ENABLED: &str = "callboard_backup_enabled";
pub const BACKUP_INTERVAL_SECONDS: &str = "callboard_backup_interval_seconds";
pub const BACKUP_KEY_INFO: &str = "callboard_backup_key_info";
pub const BACKUP_LAG_SECONDS: &str = "callboard_backup_lag_seconds";
pub const BACKUP_LAST_SUCCESS_SECONDS: &str = "callboard_backup_last_success_seconds";
pub const BACKUP_PROBLEM: &str = "callboard_backup_problem";
pub const BUILD_INFO: &str = "callboard_build_info";
pub const CLUSTER_ADOPTED: &str = "callboard_cluster_adopted";
pub const CLUSTER_VERSION_INFO: &str = "callboard_cluster_version_info";
pub const CONFIG_FILE_INVALID: &str = "callboard_config_file_invalid";
pub const CONFIG_REJECTIONS_BEFORE_CHANGE: &str = "callboard_config_rejections_before_change";
pub const CONFIG_SOURCE_INFO: &str = "callboard_config_source_info";
pub const CONNECTIONS: &str = "callboard_connections";
pub const CONNECTIONS_REFUSED_TOTAL: &str = "callboard_connections_refused_total";
pub const CONNECTIONS_STARVED_TOTAL: &str = "callboard_connections_starved_total";
pub const CORS_ANY_ORIGIN: &str = "callboard_cors_any_origin";
pub const DISK_DETACHED: &str = "callboard_disk_detached";
pub const DISK_FULL: &str = "callboard_disk_full";
pub const DISK_KEPT_CORRUPT_BYTES: &str = "callboard_disk_kept_corrupt_bytes";
pub const DISK_KEPT_ETCD_BYTES: &str = "callboard_disk_kept_etcd_bytes";
pub const DNS_ADDRESS_LIMIT: &str = "callboard_dns_address_limit";
pub const DNS_AUTHORIZED: &str = "callboard_dns_authorized";
pub const ETCD_DEBUGGING_MVCC_COMPACT_REVISION: &str = "etcd_debugging_mvcc_compact_revision";
pub const ETCD_DEBUGGING_MVCC_CURRENT_REVISION: &str = "etcd_debugging_mvcc_current_revision";
pub const ETCD_DEBUGGING_MVCC_KEYS_TOTAL: &str = "etcd_debugging_mvcc_keys_total";
pub const ETCD_DISK_BACKEND_SNAPSHOT_DURATION_SECONDS: &str =
    "etcd_disk_backend_snapshot_duration_seconds";
pub const ETCD_DISK_WAL_FSYNC_DURATION_SECONDS: &str = "etcd_disk_wal_fsync_duration_seconds";
pub const ETCD_MVCC_DB_TOTAL_SIZE_IN_BYTES: &str = "etcd_mvcc_db_total_size_in_bytes";
pub const ETCD_MVCC_DB_TOTAL_SIZE_IN_USE_IN_BYTES: &str = "etcd_mvcc_db_total_size_in_use_in_bytes";
pub const ETCD_MVCC_DELETE_TOTAL: &str = "etcd_mvcc_delete_total";
pub const ETCD_MVCC_PUT_TOTAL: &str = "etcd_mvcc_put_total";
pub const ETCD_NETWORK_ACTIVE_PEERS: &str = "etcd_network_active_peers";
pub const ETCD_NETWORK_PEER_RECEIVED_BYTES_TOTAL: &str = "etcd_network_peer_received_bytes_total";
pub const ETCD_NETWORK_PEER_ROUND_TRIP_TIME_SECONDS: &str =
    "etcd_network_peer_round_trip_time_seconds";
pub const ETCD_SERVER_HAS_LEADER: &str = "etcd_server_has_leader";
pub const ETCD_SERVER_ID: &str = "etcd_server_id";
pub const ETCD_SERVER_IS_LEADER: &str = "etcd_server_is_leader";
pub const ETCD_SERVER_IS_LEARNER: &str = "etcd_server_is_learner";
pub const ETCD_SERVER_LEADER_CHANGES_SEEN_TOTAL: &str = "etcd_server_leader_changes_seen_total";
pub const ETCD_SERVER_PROPOSALS_APPLIED_TOTAL: &str = "etcd_server_proposals_applied_total";
pub const ETCD_SERVER_PROPOSALS_COMMITTED_TOTAL: &str = "etcd_server_proposals_committed_total";
pub const ETCD_SERVER_PROPOSALS_FAILED_TOTAL: &str = "etcd_server_proposals_failed_total";
pub const ETCD_SERVER_PROPOSALS_PENDING: &str = "etcd_server_proposals_pending";
pub const ETCD_SERVER_QUOTA_BACKEND_BYTES: &str = "etcd_server_quota_backend_bytes";
pub const ETCD_SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL: &str =
    "etcd_server_snapshot_apply_in_progress_total";
pub const GRPC_SERVER_HANDLED_TOTAL: &str = "grpc_server_handled_total";
pub const GRPC_SERVER_MSG_RECEIVED_TOTAL: &str = "grpc_server_msg_received_total";
pub const HISTORY_CONFLICT_KEYS: &str = "callboard_history_conflict_keys";
pub const HISTORY_CONFLICT_REVISION: &str = "callboard_history_conflict_revision";
pub const HTTP_KV_REQUESTS_TOTAL: &str = "callboard_http_kv_requests_total";
pub const HTTP_V2_REQUESTS_TOTAL: &str = "callboard_http_v2_requests_total";
pub const LAST_LOG_INDEX: &str = "callboard_last_log_index";
pub const LAST_LOG_TERM: &str = "callboard_last_log_term";
pub const MAILBOX_CAPACITY: &str = "callboard_mailbox_capacity";
pub const MAILBOX_DEMAND: &str = "callboard_mailbox_demand";
pub const MAILBOX_DEPTH: &str = "callboard_mailbox_depth";
pub const MAILBOX_OVERFLOWS_TOTAL: &str = "callboard_mailbox_overflows_total";
pub const MAILBOX_PEAK: &str = "callboard_mailbox_peak";
pub const MAILBOX_QUEUE_SECONDS: &str = "callboard_mailbox_queue_seconds";
pub const MAILBOX_REJECTED_TOTAL: &str = "callboard_mailbox_rejected_total";
pub const MAILBOX_WATCH_DEPTH: &str = "callboard_mailbox_watch_depth";
pub const MAX_LEARNERS: &str = "callboard_max_learners";
pub const MEMORY_CAPACITY_BYTES: &str = "callboard_memory_capacity_bytes";
pub const MEMORY_DATA_BYTES: &str = "callboard_memory_data_bytes";
pub const MEMORY_LARGEST_WRITE_BYTES: &str = "callboard_memory_largest_write_bytes";
pub const MEMORY_LIMIT_BYTES: &str = "callboard_memory_limit_bytes";
pub const MEMORY_SMALLEST_VOTER_BYTES: &str = "callboard_memory_smallest_voter_bytes";
pub const MVCC_AUTO_COMPACTION: &str = "callboard_mvcc_auto_compaction";
pub const MVCC_HISTORY_BYTES: &str = "callboard_mvcc_history_bytes";
pub const MVCC_HISTORY_SHORTENED: &str = "callboard_mvcc_history_shortened";
pub const NAMED_WATCHERS: &str = "callboard_named_watchers";
pub const OPEN_TRIALS: &str = "callboard_open_trials";
pub const ORPHANED_REPLICA: &str = "callboard_orphaned_replica";
pub const PEER_REQUIRED_RELEASE: &str = "callboard_peer_required_release";
pub const PEER_SNAPSHOT_SENT_BYTES: &str = "callboard_peer_snapshot_sent_bytes";
pub const PEER_SNAPSHOT_SIZE_BYTES: &str = "callboard_peer_snapshot_size_bytes";
pub const PEER_STREAM_REVERSED: &str = "callboard_peer_stream_reversed";
pub const PROCESS_CPU_SECONDS_TOTAL: &str = "process_cpu_seconds_total";
pub const PROCESS_MAX_FDS: &str = "process_max_fds";
pub const PROCESS_OPEN_FDS: &str = "process_open_fds";
pub const PROCESS_RESIDENT_MEMORY_BYTES: &str = "process_resident_memory_bytes";
pub const PROCESS_START_TIME_SECONDS: &str = "process_start_time_seconds";
pub const PROXY_ENDPOINTS: &str = "callboard_proxy_endpoints";
pub const REJOIN_STEPS_TOTAL: &str = "callboard_rejoin_steps_total";
pub const REPLICA_DATA_AGE_SECONDS: &str = "callboard_replica_data_age_seconds";
pub const REPLICA_LAG_SECONDS: &str = "callboard_replica_lag_seconds";
pub const REQUESTS_REFUSED_TOTAL: &str = "callboard_requests_refused_total";
pub const REQUESTS_UNDER_WAY: &str = "callboard_requests_under_way";
pub const RESPONSES_REFUSED_TOTAL: &str = "callboard_responses_refused_total";
pub const REQUEST_SECONDS: &str = "callboard_request_seconds";
pub const SCRUB_CORRUPT_FILES_TOTAL: &str = "callboard_scrub_corrupt_files_total";
pub const SCRUB_REPAIR_PENDING: &str = "callboard_scrub_repair_pending";
pub const SERVICES_LARGEST_SERVICE_INSTANCES: &str = "callboard_services_largest_service_instances";
pub const SERVICES_SKIPPED_KEYS: &str = "callboard_services_skipped_keys";
pub const TLS_CERTIFICATE_DEFECT: &str = "callboard_tls_certificate_defect";
pub const TLS_CERTIFICATE_NOT_AFTER_SECONDS: &str = "callboard_tls_certificate_not_after_seconds";
pub const TLS_CERTIFICATE_UNTRUSTED: &str = "callboard_tls_certificate_untrusted";
pub const TLS_CERTIFICATE_WARN_AFTER_SECONDS: &str = "callboard_tls_certificate_warn_after_seconds";
pub const TLS_CLIENT_CERTIFICATE_NOT_AFTER_SECONDS: &str =
    "callboard_tls_client_certificate_not_after_seconds";
pub const TLS_LAST_RELOAD_FAILED: &str = "callboard_tls_last_reload_failed";
pub const TRACKED_BYTES: &str = "callboard_tracked_bytes";
pub const TRACKED_DISCARDED_VERSIONS_TOTAL: &str = "callboard_tracked_discarded_versions_total";
pub const TRACKED_DISCARDS_FROM_LARGEST: &str = "callboard_tracked_discards_from_largest";
pub const UNAVAILABLE: &str = "callboard_unavailable";
pub const UNPLANNED_LEADER_CHANGES_TOTAL: &str = "callboard_unplanned_leader_changes_total";
pub const V2_POLL_FIRST_EVENT_ONLY: &str = "callboard_v2_poll_first_event_only";
pub const V2_POLL_REREADS_TOTAL: &str = "callboard_v2_poll_rereads_total";

/// Returns the name of the series with the sum of a histogram's observations.
pub fn sum_of(histogram: &str) -> String {
    format!("{histogram}_sum")
}

/// Returns the name of the series with the number of a histogram's observations.
pub fn count_of(histogram: &str) -> String {
    format!("{histogram}_count")
}
