# Alerting rules for Prometheus. `callboard doctor` uses the same thresholds and has more checks.
#
# Each cluster needs a dedicated scrape job whose name contains "callboard".
# Rules on metrics that other programs export too apply only to jobs with callboard_build_info.
# docs/alerts.md is generated from this file.
#
# severity: critical - clients are affected, or data is at risk
#           warning  - clients will be affected
#           info     - the cluster works, but needs attention
groups:
  - name: callboard-members
    rules:
      - alert: CallboardMajorityDown
        # A target that has recently been a replica has no vote.
        expr: |
          count by (job) (up{job=~".*callboard.*"} == 0 unless on (job, instance) last_over_time(callboard_replica_data_age_seconds[14d]))
            >= count by (job) (up{job=~".*callboard.*"} unless on (job, instance) last_over_time(callboard_replica_data_age_seconds[14d])) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} members of {{ $labels.job }} are down: quorum is lost"
          description: "At least half of the members are down. The cluster has lost quorum and cannot accept writes."
          command: "systemctl restart callboard"
      - alert: CallboardNoLeader
        expr: |
          etcd_server_has_leader == 0 and on (job) callboard_build_info
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: "The member has no leader and rejects writes and linearizable reads."
          command: "callboard doctor"
      - alert: CallboardMemberDown
        expr: |
          up{job=~".*callboard.*"} == 0
            unless on (job, instance) last_over_time(callboard_replica_data_age_seconds[14d])
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "The member is not responding. A three-member cluster tolerates only one failure."
          command: "systemctl restart callboard"
      - alert: CallboardMemberMissing
        # Service discovery drops the target of a pod without an address, so `up` is never 0. Either
        # the peers of a member that was scraped earlier have lost it, or all targets are gone.
        expr: |
          (
            max by (job, Remote) (etcd_network_active_peers) == 0
              and on (job, Remote) label_replace(last_over_time(etcd_server_id[1d]), "Remote", "$1", "server_id", "(.*)")
              unless on (job, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)")
              unless on (job) up == 0
              unless on (job, Remote) callboard_replica_lag_seconds
              and on (job) callboard_build_info
          ) or (
            max by (job) (last_over_time(up{job=~".*callboard.*"}[1d])) unless on (job) up
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.Remote }}member {{ . }}{{ else }}every member{{ end }} of {{ $labels.job }} is down and not a scrape target"
          description: "A member is down and Prometheus has dropped its target, as for a pod that is Pending."
          command: "kubectl get pods"
      - alert: CallboardTwoHistories
        expr: callboard_history_conflicts > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and a peer have different histories"
          description: "A peer has a different history. Each side may have the only copy of its writes."
          command: "callboard doctor"
      - alert: CallboardMemberRestarts
        # The gauge rises with each unplanned start, and falls to 0 with a planned one.
        expr: |
          changes(callboard_unplanned_start_time_seconds[1h])
            - resets(callboard_unplanned_start_time_seconds[1h]) >= 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in an hour"
          description: "The member restarted at least twice in an hour without having been told to stop. The log lines before each restart give the reason."
          command: "journalctl -u callboard -n 100"
      - alert: CallboardMemberNeverStarted
        # No member is connected to it, and Prometheus has not seen it for a day.
        expr: |
          max by (job, Remote) (etcd_network_active_peers) == 0
            unless on (job, Remote) label_replace(last_over_time(etcd_server_id[1d]), "Remote", "$1", "server_id", "(.*)")
            and on (job) callboard_build_info
            unless on (job, Remote) callboard_replica_lag_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "member {{ $labels.Remote }} of {{ $labels.job }} is in the member list but not running"
          description: "A member was added but never started, or has been down for a day. It still counts toward the quorum size."
          command: "callboard member list"
      - alert: CallboardMembersDisconnected
        # Prometheus can scrape both members.
        expr: |
          etcd_network_active_peers == 0
            and on (job, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)")
            and on (job) callboard_build_info
            unless on (job, Remote) callboard_replica_lag_seconds
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach member {{ $labels.Remote }}, which is running"
          description: "Two running members cannot reach each other."
          command: "callboard doctor"
      - alert: CallboardMemberBehind
        # Compared with a minute ago, because members are scraped at different times.
        expr: |
          max by (job) (etcd_server_proposals_committed_total offset 1m)
            - on (job) group_right () etcd_server_proposals_applied_total > 5000
            and on (job) callboard_build_info
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries behind the others"
          description: "The member lags by more than 5000 log entries and serves stale reads. Its disk, CPU or network is too slow."
          command: "iostat -x 1 3; uptime"
      - alert: CallboardReplicaBehind
        # The leader reports every replica. If this Prometheus sees no leader, each reports itself.
        expr: |
          max by (job, name, Remote) (callboard_replica_lag_seconds) > 30
            or (callboard_replica_data_age_seconds > 30 unless on (job) callboard_replica_lag_seconds)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the replica {{ or $labels.name $labels.Remote $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "A replica is down, cut off or slow, so its clients get stale data or none. The voters are not affected."
          command: "callboard doctor"
      - alert: CallboardLeaderChanges
        # The extrapolation of `increase` can make three changes slightly more.
        expr: max by (job) (increase(callboard_unplanned_leader_changes_total[1h])) > 3.5
        labels: {severity: warning}
        annotations:
          summary: 'the leader of {{ $labels.job }} has changed {{ $value | printf "%.0f" }} times in an hour'
          description: "The leader changed more than three times in an hour, not counting planned transfers. Leaders have crashed, or a disk, a CPU or the network is too slow."
          command: "callboard top"
      - alert: CallboardSlowNetwork
        expr: |
          histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket[5m]))) > 0.1
            and on (job) callboard_build_info
            unless on (job, To) label_replace(callboard_replica_lag_seconds, "To", "$1", "Remote", "(.*)")
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 round-trip time from {{ $labels.instance }} to member {{ $labels.To }} is {{ $value | humanizeDuration }}"
          description: "The p99 round-trip time between members exceeds 100 ms, the default heartbeat-interval."
          command: "callboard top"
      - alert: CallboardLearner
        expr: |
          etcd_server_is_learner == 1 and on (job) callboard_build_info
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been a learner for an hour"
          description: "A member has been a learner for an hour. Learners do not vote, so they add no fault tolerance."
          command: "callboard member promote ID"
      - alert: CallboardVersionsDiffer
        expr: count by (job) (count by (job, version) (callboard_build_info)) > 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "the members of {{ $labels.job }} run {{ $value }} different versions"
          description: "Members have been running different versions for an hour. Complete the upgrade."
          command: "callboard status"

  - name: callboard-requests
    rules:
      - alert: CallboardUnhealthy
        expr: increase(etcd_server_health_failures[2m]) > 0 and on (job) callboard_build_info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "/health is failing on {{ $labels.instance }}"
          description: "/health is failing because an alarm is active or there is no quorum. This alert fires only if something polls /health at least once a minute."
          command: "callboard doctor"
      - alert: CallboardReadsFail
        expr: |
          increase(etcd_server_read_indexes_failed_total[2m]) > 0
            and on (job) callboard_build_info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "linearizable reads are failing on {{ $labels.instance }}"
          description: "Linearizable reads are failing because a quorum does not confirm them in time."
          command: "callboard doctor"
      - alert: CallboardWritesFail
        expr: |
          increase(etcd_server_proposals_failed_total[10m]) >= 10
            and increase(etcd_server_proposals_failed_total[10m]) > 0.01 * delta(etcd_server_proposals_applied_total[10m])
            and on (job) callboard_build_info
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | printf "%.0f" }} writes have failed on {{ $labels.instance }} in ten minutes'
          description: "In ten minutes, at least ten writes and 1% of all writes failed or had an unknown outcome. There is no leader, or a disk or the network is slow."
          command: "callboard top"
      - alert: CallboardRequestsFail
        # Client errors and cancellations are excluded. The first term covers v3, the second v2.
        # A member rejects requests while it stops or starts, and the clients then use another one.
        expr: |
          (
            (
              sum by (job, instance) (increase(grpc_server_handled_total{grpc_code=~"ResourceExhausted|Unavailable|Internal|DataLoss"}[5m])) >= 10
            ) / sum by (job, instance) (increase(grpc_server_handled_total[5m])) > 0.01
              and on (job) callboard_build_info
            or
            (
              sum by (job, instance) (increase(callboard_http_v2_requests_total{code="5xx"}[5m])) >= 10
            ) / sum by (job, instance) (increase(callboard_http_v2_requests_total[5m])) > 0.01
          )
            unless on (job, instance) up == 0
            unless on (job, instance) time() - process_start_time_seconds < 360
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests to {{ $labels.instance }} are failing"
          description: "In five minutes, at least ten requests and 1% of all requests failed. The six minutes after a member has started are excluded."
          command: "callboard doctor"
      - alert: CallboardDiskFull
        expr: callboard_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} is full"
          description: "The disk is full. Writes or snapshots fail until space is freed."
          command: "df -h /var/lib/callboard"
      - alert: CallboardMailboxFull
        expr: |
          increase(callboard_mailbox_rejected_total[5m]) > 0
          or callboard_mailbox_depth / callboard_mailbox_capacity > 0.8
        labels: {severity: warning}
        annotations:
          summary: "the mailbox {{ $labels.mailbox }} of {{ $labels.instance }} is full or nearly full"
          description: "An internal mailbox is full or nearly full. Client requests are rejected, or peer messages are resent."
          command: "callboard top"
      - alert: CallboardRequestsRefused
        expr: |
          increase(callboard_requests_refused_total[5m]) > 0 or increase(callboard_responses_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests{{ with $labels.class }} of class {{ . }}{{ end }}"
          description: "Clients are exceeding the limits on concurrent requests."
          command: "callboard doctor"
      - alert: CallboardConnectionsRefused
        expr: |
          increase(callboard_connections_refused_total[5m]) > 0 or increase(callboard_peer_connections_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections (limit: {{ $labels.beyond }})"
          description: "Clients or members are exceeding the connection limits."
          command: "callboard doctor"
      - alert: CallboardOpenFiles
        expr: os_fd_used / os_fd_limit > 0.8 and on (job) callboard_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptor limit"
          description: "More than 80% of the available file descriptors are in use. Each connection needs one."
          command: "callboard doctor"
      - alert: CallboardChangeRejected
        # A member remembers a rejection for three minutes. `for` outlasts that of a watcher that has
        # moved to another member. The second part bridges the pauses of a restart loop, which reach
        # five minutes in Kubernetes.
        expr: |
          max by (job) (callboard_named_watchers{state="rejected"}) > 0
          or max by (job) (max_over_time(callboard_named_watchers{state="rejected"}[3m])) > 0
          and max by (job) (max_over_time(callboard_named_watchers{state="rejected"}[3m] offset 7m)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "watchers of {{ $labels.job }} reject a change and keep older values"
          description: "A named watcher has rejected the current state of its keys. The command and the members' logs have its name and the reason. Correct the keys, or revert the change."
          command: "callboard watchers ''"

  - name: callboard-storage
    rules:
      - alert: CallboardSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.01
            and on (job, instance) increase(etcd_disk_wal_fsync_duration_seconds_count[5m]) >= 100
            and on (job) callboard_build_info
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "The p99 WAL fsync latency exceeds 10 ms, 100 ms or 500 ms. The highest level indicates a failing or overloaded disk."
          command: "iostat -x 1 3"
      - alert: CallboardSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
            and on (job, instance) increase(etcd_disk_wal_fsync_duration_seconds_count[5m]) >= 100
            and on (job) callboard_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "The p99 WAL fsync latency exceeds 10 ms, 100 ms or 500 ms. The highest level indicates a failing or overloaded disk."
          command: "iostat -x 1 3"
      - alert: CallboardSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.5
            and on (job, instance) increase(etcd_disk_wal_fsync_duration_seconds_count[5m]) >= 100
            and on (job) callboard_build_info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "p99 WAL fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "The p99 WAL fsync latency exceeds 10 ms, 100 ms or 500 ms. The highest level indicates a failing or overloaded disk."
          command: "iostat -x 1 3"
      - alert: CallboardQuota
        expr: |
          etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
            and on (job) callboard_build_info
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota"
          description: "More than 80% or 95% of the storage quota is in use. Writes are rejected once it is exceeded."
          command: "callboard doctor"
      - alert: CallboardQuota
        expr: |
          etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.95
            and on (job) callboard_build_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota"
          description: "More than 80% or 95% of the storage quota is in use. Writes are rejected once it is exceeded."
          command: "callboard doctor"
      - alert: CallboardMemory
        expr: callboard_memory_data_bytes / (callboard_memory_capacity_bytes > 0) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory for data"
          description: "More than 80% or 95% of a member's memory for data is in use. Writes are rejected once a voter is full. Delete keys and compact, or give the member more memory."
          command: "callboard doctor"
      - alert: CallboardMemory
        expr: callboard_memory_data_bytes / (callboard_memory_capacity_bytes > 0) > 0.95
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory for data"
          description: "More than 80% or 95% of a member's memory for data is in use. Writes are rejected once a voter is full. Delete keys and compact, or give the member more memory."
          command: "callboard doctor"
      - alert: CallboardNeverCompacted
        expr: |
          etcd_debugging_mvcc_compact_revision == 0 and etcd_debugging_mvcc_current_revision > 100000
            and on (job) callboard_build_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the history of {{ $labels.instance }} has never been compacted"
          description: "The history holds more than 100,000 revisions and has never been compacted. Every revision uses memory."
          command: "callboard doctor"
      - alert: CallboardBackupBehind
        expr: callboard_backup_lag_seconds > 300 unless on (job, instance) callboard_replica_data_age_seconds
        labels: {severity: warning}
        annotations:
          summary: "the backup of {{ $labels.job }} is {{ $value | humanizeDuration }} behind"
          description: "The continuous backup is more than five minutes behind or cannot be verified."
          command: "journalctl -u callboard --grep backup -n 20"
      - alert: CallboardBackupFailing
        expr: |
          max by (job, instance) (callboard_backup_problem{reason!~"local_disk|lagging"}) == 1
            unless on (job, instance) callboard_replica_data_age_seconds
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the backup has a problem on {{ $labels.instance }}"
          description: "The member cannot write, verify, prune or read the continuous backup."
          command: "callboard doctor"
      - alert: CallboardCorruptFile
        expr: sum by (job, instance) (increase(callboard_scrub_corrupt_files_total[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: "scrubbing found a corrupt file on {{ $labels.instance }}"
          description: "The member rewrites the file that scrubbing found corrupt, but its disk may be failing."
          command: "callboard doctor"
      - alert: CallboardNoBackup
        # Counts downloads by `callboard snapshot save`. Remove this rule if you back up another
        # way.
        expr: |
          sum by (job) (increase(etcd_disk_backend_snapshot_duration_seconds_count[1d])) == 0
            unless on (job) callboard_backup_last_success_seconds > 0
            and on (job) last_over_time(callboard_build_info[1d])
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} has no continuous backup, and no snapshot has been saved for two days"
          description: "Continuous backup is not configured, and no snapshot has been saved for two days."
          command: "callboard snapshot save FILE --endpoints MEMBER"

  - name: callboard-security
    rules:
      - alert: CallboardCertificateExpires
        expr: |
          callboard_tls_certificate_not_after_seconds - time()
            and ignoring (part, source) callboard_tls_certificate_warn_after_seconds < time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} ({{ $labels.of }})"
          description: "A member's certificate or its CA expires within 30 days or has expired. For a CA, run `callboard setup replace-ca client|peer`. For a cluster made by hand, `callboard doctor` has the command."
          command: "callboard setup apply"
      - alert: CallboardCertificateExpires
        expr: callboard_tls_certificate_not_after_seconds - time() <= 0
        labels: {severity: critical}
        annotations:
          summary: "a certificate of {{ $labels.instance }} has expired ({{ $labels.of }})"
          description: "A member's certificate or its CA expires within 30 days or has expired. For a CA, run `callboard setup replace-ca client|peer`. For a cluster made by hand, `callboard doctor` has the command."
          command: "callboard setup apply"
      - alert: CallboardClientCertificateExpires
        expr: min by (job, user) (callboard_tls_client_certificate_not_after_seconds) - time()
        labels: {severity: warning}
        annotations:
          summary: "the certificate of a client of {{ $labels.job }} expires in {{ $value | humanizeDuration }}"
          description: "An application uses a certificate that expires within 30 days. The members' logs and `callboard doctor` name the user and the command. Give the application its new files."
          command: "callboard setup renew NAME"
      - alert: CallboardCertificateRefused
        expr: callboard_tls_last_reload_failed > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected new certificate files ({{ $labels.of }}) and still uses the old ones"
          description: "The new certificate files are invalid. The member continues to use the previous certificates."
          command: "journalctl -u callboard --grep certificate -n 5"
      - alert: CallboardConfigFileInvalid
        expr: callboard_config_file_invalid == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the configuration file of {{ $labels.instance }} is invalid"
          description: "The member keeps its current options, but cannot start again until you correct the file. Its log has the reason."
          command: "journalctl -u callboard --grep configuration -n 5"
      - alert: CallboardAuditLinesLost
        expr: increase(callboard_audit_dropped_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the audit log of {{ $labels.instance }} is dropping entries"
          description: "Audit log records are being dropped because the disk is full or too slow."
          command: "journalctl -u callboard --grep audit; df -h"
