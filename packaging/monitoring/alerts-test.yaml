# promtool tests for alerts.yaml, run by ./test. Each lists every alert that its series trigger.
rule_files: [alerts.yaml]
evaluation_interval: 5m

tests:
  - name: a member is down
    interval: 1m
    input_series:
      - {series: 'up{job="callboard",instance="n1"}', values: "0x10"}
      - {series: 'up{job="callboard",instance="n2"}', values: "1x10"}
      - {series: 'up{job="callboard",instance="n3"}', values: "1x10"}
      - {series: 'up{job="other",instance="x"}', values: "0x10"}
    promql_expr_test:
      - expr: &firing count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CallboardMemberDown",severity="critical"}', value: 1}]
    alert_rule_test:
      - alertname: CallboardMemberDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: callboard, instance: n1}
            exp_annotations:
              summary: n1 is unreachable
              description: "The member is not responding. A three-member cluster tolerates only one failure."
              command: systemctl restart callboard

  - name: two of three members are down, and the third has no leader
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'up{job="callboard",instance="n1"}', values: "0x10"}
      - {series: 'up{job="callboard",instance="n2"}', values: "0x10"}
      - {series: 'up{job="callboard",instance="n3"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="callboard",instance="n3"}', values: "0x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="CallboardMajorityDown",severity="critical"}', value: 1}
          - {labels: '{alertname="CallboardMemberDown",severity="critical"}', value: 2}
          - {labels: '{alertname="CallboardNoLeader",severity="critical"}', value: 1}

  - name: two replicas are down and one is cut off, which is no risk to the voter
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x70"}
      - {series: 'up{job="callboard",instance="n1"}', values: "1x70"}
      - {series: 'up{job="callboard",instance="r1"}', values: "1 0x70"}
      - {series: 'up{job="callboard",instance="r2"}', values: "1 0x70"}
      - {series: 'up{job="callboard",instance="r3"}', values: "1x70"}
      - {series: 'callboard_replica_data_age_seconds{job="callboard",instance="r1"}', values: "1"}
      - {series: 'callboard_replica_data_age_seconds{job="callboard",instance="r2"}', values: "1"}
      - {series: 'callboard_replica_data_age_seconds{job="callboard",instance="r3"}', values: "0+60x70"}
      - {series: 'etcd_server_has_leader{job="callboard",instance="r3"}', values: "0x70"}
      - {series: 'callboard_backup_lag_seconds{job="callboard",instance="r3"}', values: "0+60x70"}
      - {series: 'callboard_backup_problem{job="callboard",instance="r3",reason="upload"}', values: "1x70"}
      - {series: 'etcd_server_is_learner{job="callboard",instance="r3"}', values: "1x70"}
      - {series: 'etcd_server_id{job="callboard",instance="r3",server_id="c"}', values: "1x70"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n1",Remote="a"}', values: "0x70"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n1",Remote="c"}', values: "0x70"}
      - {series: 'callboard_replica_lag_seconds{job="callboard",instance="n1",Remote="a",name="r1"}', values: "0+60x70"}
      - {series: 'callboard_replica_lag_seconds{job="callboard",instance="n1",Remote="b",name="r2"}', values: "0+60x70"}
      - {series: 'callboard_replica_lag_seconds{job="callboard",instance="n1",Remote="c",name="r3"}', values: "0+60x70"}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples: [{labels: '{alertname="CallboardReplicaBehind",severity="warning"}', value: 3}]

  - name: the Prometheus of a site sees only its replica
    interval: 1m
    input_series:
      - {series: 'callboard_replica_data_age_seconds{job="callboard",instance="r1"}', values: "0+60x10"}
    alert_rule_test:
      - alertname: CallboardReplicaBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: callboard, instance: r1}
            exp_annotations:
              summary: the replica r1 is 10m 0s behind
              description: "A replica is down, cut off or slow, so its clients get stale data or none. The voters are not affected."
              command: callboard doctor

  - name: a member restarts repeatedly
    interval: 1m
    input_series:
      - {series: 'callboard_unplanned_start_time_seconds{job="callboard",instance="n1"}', values: "0 0 60 60 120"}
      - {series: 'callboard_unplanned_start_time_seconds{job="callboard",instance="n2"}', values: "1 0 60 0 0"}
      - {series: 'callboard_unplanned_start_time_seconds{job="callboard",instance="n3"}', values: "0 0 0 0 0"}
      - {series: 'process_start_time_seconds{job="callboard",instance="n3"}', values: "1 2 3 4 5"}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="CallboardMemberRestarts",severity="warning"}', value: 1}]

  # n1 (id a) and n2 (id b) are running but partitioned; c was never seen; d just lost its target.
  - name: members are not connected
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_server_id{job="callboard",instance="n1",server_id="a"}', values: "1x30"}
      - {series: 'etcd_server_id{job="callboard",instance="n2",server_id="b"}', values: "1x30"}
      - {series: 'etcd_server_id{job="callboard",instance="n4",server_id="d"}', values: "1 stale"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n1",Local="a",Remote="b"}', values: "0x30"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n2",Local="b",Remote="a"}', values: "1x30"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n1",Local="a",Remote="c"}', values: "0x30"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n2",Local="b",Remote="c"}', values: "0x30"}
      - {series: 'etcd_network_active_peers{job="callboard",instance="n1",Local="a",Remote="d"}', values: "0x30"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="CallboardMemberNeverStarted",alertstate="firing",severity="warning",job="callboard",Remote="c"}'
            value: 1
          - labels: 'ALERTS{alertname="CallboardMemberMissing",alertstate="firing",severity="critical",job="callboard",Remote="d"}'
            value: 1
          - labels: 'ALERTS{alertname="CallboardMembersDisconnected",alertstate="firing",severity="warning",job="callboard",instance="n1",Local="a",Remote="b"}'
            value: 1

  - name: all targets of a cluster are gone, and a member of another is down but still a target
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard-b",instance="n1"}', values: "1x60"}
      - {series: 'up{job="callboard-a",instance="n1"}', values: "1 stale"}
      - {series: 'up{job="callboard-b",instance="n1"}', values: "1x10"}
      - {series: 'up{job="callboard-b",instance="n2"}', values: "1x10"}
      - {series: 'up{job="callboard-b",instance="n3"}', values: "1 0x10"}
      - {series: 'etcd_server_id{job="callboard-b",instance="n3",server_id="c"}', values: "1 stale"}
      - {series: 'etcd_network_active_peers{job="callboard-b",instance="n1",Local="a",Remote="c"}', values: "1 0x10"}
    alert_rule_test:
      - alertname: CallboardMemberMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: callboard-a}
            exp_annotations:
              summary: every member of callboard-a is down and not a scrape target
              description: "A member is down and Prometheus has dropped its target, as for a pod that is Pending."
              command: kubectl get pods

  # n2 writes as fast as n1 and was only scraped earlier; n3 is stalled.
  - name: a member is behind
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_server_proposals_committed_total{job="callboard",instance="n1"}', values: "60000+6000x20"}
      - {series: 'etcd_server_proposals_applied_total{job="callboard",instance="n1"}', values: "60000+6000x20"}
      - {series: 'etcd_server_proposals_applied_total{job="callboard",instance="n2"}', values: "54100+6000x20"}
      - {series: 'etcd_server_proposals_applied_total{job="callboard",instance="n3"}', values: "54000x20"}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="CallboardMemberBehind",severity="warning"}', value: 1}]

  - name: the network is slow, and the leader changes
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="callboard",instance="n1",To="b",le="0.1024"}', values: "0+98x70"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="callboard",instance="n1",To="b",le="0.2048"}', values: "0+100x70"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="callboard",instance="n1",To="b",le="+Inf"}', values: "0+100x70"}
      - {series: 'callboard_unplanned_leader_changes_total{job="callboard",instance="n1"}', values: "0x10 2x20 4x40"}
      - {series: 'callboard_unplanned_leader_changes_total{job="callboard",instance="n2"}', values: "0x20 1x20 2x30"}
      # Another cluster has had three elections, and many planned transfers.
      - {series: 'callboard_unplanned_leader_changes_total{job="callboard-b",instance="m1"}', values: "0x10 3x60"}
      - {series: 'etcd_server_leader_changes_seen_total{job="callboard-b",instance="m1"}', values: "0+1x70"}
    promql_expr_test:
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="CallboardLeaderChanges",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardSlowNetwork",severity="warning"}', value: 1}

  - name: an unpromoted learner and an unfinished upgrade
    interval: 5m
    input_series:
      - {series: 'etcd_server_is_learner{job="callboard",instance="n1"}', values: "1x24"}
      - {series: 'callboard_build_info{job="callboard",instance="n1",version="1.0.0"}', values: "1x24"}
      - {series: 'callboard_build_info{job="callboard",instance="n2",version="1.1.0"}', values: "1x24"}
      - {series: 'callboard_build_info{job="callboard",instance="n3",version="1.1.0"}', values: "1x24"}
    promql_expr_test:
      - expr: *firing
        eval_time: 100m
        exp_samples:
          - {labels: '{alertname="CallboardLearner",severity="info"}', value: 1}
          - {labels: '{alertname="CallboardVersionsDiffer",severity="info"}', value: 1}

  - name: requests fail
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_server_health_failures{job="callboard",instance="n1"}', values: "0+1x15"}
      - {series: 'etcd_server_read_indexes_failed_total{job="callboard",instance="n1"}', values: "0+1x15"}
      - {series: 'etcd_server_proposals_failed_total{job="callboard",instance="n1"}', values: "0+2x15"}
      - {series: 'etcd_server_proposals_applied_total{job="callboard",instance="n1"}', values: "0+100x15"}
      - {series: 'grpc_server_handled_total{job="callboard",instance="n1",grpc_code="OK"}', values: "0+100x15"}
      - {series: 'grpc_server_handled_total{job="callboard",instance="n1",grpc_code="ResourceExhausted"}', values: "0+3x15"}
      - {series: 'callboard_http_v2_requests_total{job="callboard",instance="n2",kind="write",code="200"}', values: "0+100x15"}
      - {series: 'callboard_http_v2_requests_total{job="callboard",instance="n2",kind="refused",code="5xx"}', values: "0+3x15"}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="CallboardReadsFail",severity="critical"}', value: 1}
          - {labels: '{alertname="CallboardRequestsFail",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardUnhealthy",severity="critical"}', value: 1}
          - {labels: '{alertname="CallboardWritesFail",severity="warning"}', value: 1}

  - name: requests fail only while a member restarts
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x30"}
      - {series: 'up{job="callboard",instance="n1"}', values: "1x10 0 1x18"}
      - {series: 'process_start_time_seconds{job="callboard",instance="n1"}', values: "0x10 stale 690x18"}
      - {series: 'callboard_http_v2_requests_total{job="callboard",instance="n1",kind="write",code="200"}', values: "0+100x10 stale 0+100x18"}
      - {series: 'callboard_http_v2_requests_total{job="callboard",instance="n1",kind="refused",code="5xx"}', values: "0x9 50 stale 50x18"}
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertname="CallboardRequestsFail",alertstate="firing"}[30m])
        eval_time: 30m
        exp_samples: []

  - name: requests are rejected
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'callboard_mailbox_rejected_total{job="callboard",instance="n1",mailbox="store"}', values: "0x7 1x5"}
      - {series: 'callboard_mailbox_depth{job="callboard",instance="n2",mailbox="store"}', values: "81x10"}
      - {series: 'callboard_mailbox_capacity{job="callboard",instance="n2",mailbox="store"}', values: "100x10"}
      # A full watch mailbox rejects nothing.
      - {series: 'callboard_mailbox_overflows_total{job="callboard",instance="n1",mailbox="watch"}', values: "0x7 1x5"}
      - {series: 'callboard_mailbox_watch_depth{job="callboard",instance="n2",mailbox="watch"}', values: "128x10"}
      - {series: 'callboard_mailbox_capacity{job="callboard",instance="n2",mailbox="watch"}', values: "128x10"}
      - {series: 'callboard_requests_refused_total{job="callboard",instance="n1",class="reads"}', values: "0x7 1x5"}
      - {series: 'callboard_responses_refused_total{job="callboard",instance="n1"}', values: "0x7 1x5"}
      - {series: 'callboard_connections_refused_total{job="callboard",instance="n1",beyond="address"}', values: "0x7 1x5"}
      - {series: 'callboard_peer_connections_refused_total{job="callboard",instance="n1",beyond="places"}', values: "0x7 1x5"}
      - {series: 'os_fd_used{job="callboard",instance="n1"}', values: "81x10"}
      - {series: 'os_fd_limit{job="callboard",instance="n1"}', values: "100x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="CallboardConnectionsRefused",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardMailboxFull",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardOpenFiles",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardRequestsRefused",severity="warning"}', value: 2}

  - name: a disk is full
    interval: 1m
    input_series:
      - {series: 'callboard_disk_full{job="callboard",instance="n1"}', values: "0x5 1x5"}
      - {series: 'callboard_disk_full{job="callboard",instance="n2"}', values: "0x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CallboardDiskFull",severity="critical"}', value: 1}]

  # p99 fsync latency is 16, 200 and 900 ms. n4 has too few samples.
  - name: disks are slow
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n1",le="0.008"}', values: "0+90x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n1",le="0.016"}', values: "0+99x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n1",le="+Inf"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_count{job="callboard",instance="n1"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n2",le="0.128"}', values: "0+90x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n2",le="0.256"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n2",le="+Inf"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_count{job="callboard",instance="n2"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n3",le="0.512"}', values: "0+90x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n3",le="1.024"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n3",le="+Inf"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_count{job="callboard",instance="n3"}', values: "0+100x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n4",le="1.024"}', values: "0+1x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="callboard",instance="n4",le="+Inf"}', values: "0+1x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_count{job="callboard",instance="n4"}', values: "0+1x20"}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CallboardSlowDisk",severity="info"}', value: 3}
          - {labels: '{alertname="CallboardSlowDisk",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardSlowDisk",severity="critical"}', value: 1}

  # The memory of n3 is unknown.
  - name: the data nearly fills the memory
    interval: 1m
    input_series:
      - {series: 'callboard_memory_data_bytes{job="callboard",instance="n1"}', values: "96x20"}
      - {series: 'callboard_memory_capacity_bytes{job="callboard",instance="n1"}', values: "100x20"}
      - {series: 'callboard_memory_data_bytes{job="callboard",instance="n2"}', values: "96x20"}
      - {series: 'callboard_memory_capacity_bytes{job="callboard",instance="n2"}', values: "110x20"}
      - {series: 'callboard_memory_data_bytes{job="callboard",instance="n3"}', values: "96x20"}
      - {series: 'callboard_memory_capacity_bytes{job="callboard",instance="n3"}', values: "0x20"}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CallboardMemory",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardMemory",severity="critical"}', value: 1}

  # n4 has no quota.
  - name: the quota is nearly exhausted, and history was never compacted
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="callboard",instance="n1"}', values: "96x20"}
      - {series: 'etcd_server_quota_backend_bytes{job="callboard",instance="n1"}', values: "100x20"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="callboard",instance="n2"}', values: "81x20"}
      - {series: 'etcd_server_quota_backend_bytes{job="callboard",instance="n2"}', values: "100x20"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="callboard",instance="n4"}', values: "81x20"}
      - {series: 'etcd_server_quota_backend_bytes{job="callboard",instance="n4"}', values: "-1x20"}
      - {series: 'etcd_debugging_mvcc_compact_revision{job="callboard",instance="n1"}', values: "0x20"}
      - {series: 'etcd_debugging_mvcc_current_revision{job="callboard",instance="n1"}', values: "100001x20"}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="CallboardNeverCompacted",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardQuota",severity="warning"}', value: 2}
          - {labels: '{alertname="CallboardQuota",severity="critical"}', value: 1}

  # The first cluster is backed up only in the first hour, the second every hour.
  - name: backups have stopped
    interval: 1h
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'callboard_build_info{job="callboard-2",instance="n1"}', values: "1x60"}
      - {series: 'etcd_disk_backend_snapshot_duration_seconds_count{job="callboard",instance="n1"}', values: "0 1x60"}
      - {series: 'etcd_disk_backend_snapshot_duration_seconds_count{job="callboard",instance="n2"}', values: "0x60"}
      - {series: 'etcd_disk_backend_snapshot_duration_seconds_count{job="callboard-2",instance="n1"}', values: "0+1x60"}
    promql_expr_test:
      - expr: *firing
        eval_time: 40h
        exp_samples: []
      - expr: *firing
        eval_time: 51h
        exp_samples: [{labels: '{alertname="CallboardNoBackup",severity="info"}', value: 1}]

  - name: the continuous backup is behind
    interval: 5m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x400"}
      - {series: 'etcd_disk_backend_snapshot_duration_seconds_count{job="callboard",instance="n1"}', values: "0x400"}
      - {series: 'callboard_backup_last_success_seconds{job="callboard",instance="n1"}', values: "1x400"}
      - {series: 'callboard_backup_lag_seconds{job="callboard",instance="n1"}', values: "301x400"}
    promql_expr_test:
      - expr: *firing
        eval_time: 30h
        exp_samples: [{labels: '{alertname="CallboardBackupBehind",severity="warning"}', value: 1}]

  - name: members have different histories
    interval: 1m
    input_series:
      - {series: 'callboard_history_conflicts{job="callboard",instance="n1"}', values: "0x2 2x8"}
      - {series: 'callboard_history_conflicts{job="callboard",instance="n2"}', values: "0x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="CallboardTwoHistories",severity="critical"}', value: 1}]

  - name: a backup fails, and scrubbing finds corruption
    interval: 1m
    input_series:
      - {series: 'callboard_backup_problem{job="callboard",instance="n1",reason="upload"}', values: "1x20"}
      - {series: 'callboard_backup_problem{job="callboard",instance="n2",reason="local_disk"}', values: "1x20"}
      - {series: 'callboard_scrub_corrupt_files_total{job="callboard",instance="n1",file="wal"}', values: "0x5 1x15"}
      - {series: 'callboard_scrub_corrupt_files_total{job="callboard",instance="n2",file="wal"}', values: "0x20"}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="CallboardBackupFailing",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardCorruptFile",severity="warning"}', value: 1}

  - name: a watcher keeps rejecting a change, and another change is reverted in time
    interval: 1m
    input_series:
      - {series: 'callboard_named_watchers{job="callboard",instance="n1",state="rejected"}', values: "0 1x9"}
      - {series: 'callboard_named_watchers{job="callboard-b",instance="n1",state="rejected"}', values: "0x6 1x3"}
      - {series: 'callboard_named_watchers{job="callboard-b",instance="n1",state="applied"}', values: "3x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CallboardChangeRejected",severity="warning"}', value: 1}]

  - name: a watcher rejects a change and exits every five minutes, and another does that once
    interval: 1m
    input_series:
      - {series: 'callboard_named_watchers{job="callboard",instance="n1",state="rejected"}', values: "1 1 1 0 0 1 1 1 0 0 1 1 1 0 0 1 1 1 0 0"}
      - {series: 'callboard_named_watchers{job="callboard-b",instance="n1",state="rejected"}', values: "0x11 1 1 1 0x4"}
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples: [{labels: '{alertname="CallboardChangeRejected",severity="warning"}', value: 1}]

  # Time begins at 0. n1's certificate expires after 13 days, n2's after 5 minutes, n3's after 5
  # days and n4's after 15. Warnings have begun for n4, but not for n3.
  - name: certificates expire or are rejected, and audit lines are lost
    interval: 1m
    input_series:
      - {series: 'callboard_tls_certificate_not_after_seconds{job="callboard",instance="n1",of="client"}', values: "1123200x20"}
      - {series: 'callboard_tls_certificate_not_after_seconds{job="callboard",instance="n2",of="client"}', values: "300x20"}
      - {series: 'callboard_tls_certificate_not_after_seconds{job="callboard",instance="n3",of="client"}', values: "432000x20"}
      - {series: 'callboard_tls_certificate_not_after_seconds{job="callboard",instance="n4",of="client"}', values: "1296000x20"}
      - {series: 'callboard_tls_certificate_warn_after_seconds{job="callboard",instance="n1",of="client",part="certificate",source="other"}', values: "0x20"}
      - {series: 'callboard_tls_certificate_warn_after_seconds{job="callboard",instance="n2",of="client",part="certificate",source="other"}', values: "0x20"}
      - {series: 'callboard_tls_certificate_warn_after_seconds{job="callboard",instance="n3",of="client",part="certificate",source="other"}', values: "86400x20"}
      - {series: 'callboard_tls_certificate_warn_after_seconds{job="callboard",instance="n4",of="client",part="ca",source="setup"}', values: "0x20"}
      - {series: 'callboard_tls_client_certificate_not_after_seconds{job="callboard",instance="n1"}', values: "86400x20"}
      - {series: 'callboard_tls_last_reload_failed{job="callboard",instance="n1",of="client"}', values: "0x5 1x15"}
      - {series: 'callboard_tls_last_reload_failed{job="callboard",instance="n2",of="client"}', values: "0x5 1 1 0x13"}
      - {series: 'callboard_audit_dropped_total{job="callboard",instance="n1"}', values: "0x12 7x8"}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="CallboardAuditLinesLost",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardCertificateExpires",severity="warning"}', value: 3}
          - {labels: '{alertname="CallboardClientCertificateExpires",severity="warning"}', value: 1}
          - {labels: '{alertname="CallboardCertificateExpires",severity="critical"}', value: 1}
          - {labels: '{alertname="CallboardCertificateRefused",severity="warning"}', value: 1}

  - name: a configuration file that stays invalid
    interval: 1m
    input_series:
      - {series: 'callboard_config_file_invalid{job="callboard",instance="n1"}', values: "0x2 1x10"}
      - {series: 'callboard_config_file_invalid{job="callboard",instance="n2"}', values: "1x8 0x4"}
      - {series: 'callboard_config_file_invalid{job="callboard",instance="n3"}', values: "0x8 1x4"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="CallboardConfigFileInvalid",instance="n1"}', value: 1}

  # n2 reads a new certificate before its key, and then both. n3 restarts.
  - name: only the last reload counts, and a brief health failure is ignored
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="callboard",instance="n1"}', values: "1x60"}
      - {series: 'etcd_server_health_failures{job="callboard",instance="n1"}', values: "0x19 1 2 3x5"}
      - {series: 'callboard_tls_last_reload_failed{job="callboard",instance="n1",of="client"}', values: "0x9 1x20"}
      - {series: 'callboard_tls_last_reload_failed{job="callboard",instance="n2",of="client"}', values: "0x22 1 1 0x5"}
      - {series: 'callboard_tls_last_reload_failed{job="callboard",instance="n3",of="client"}', values: "0x9 1x5 0x15"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="CallboardCertificateRefused",instance="n1"}', value: 1}

  - name: other programs with the same metrics are ignored, whatever the jobs are called
    interval: 1m
    input_series:
      - {series: 'callboard_build_info{job="etcd-adopted",instance="n1"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="etcd-adopted",instance="n1"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="etcd",instance="x"}', values: "0x10"}
      - {series: 'grpc_server_handled_total{job="app",instance="y",grpc_code="Internal"}', values: "0+100x10"}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="CallboardNoLeader",severity="critical"}', value: 1}]
