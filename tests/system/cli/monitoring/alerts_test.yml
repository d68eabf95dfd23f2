# Input for `promtool test rules`: a healthy pair raises no alert, and each fault raises its own.
rule_files: [../../../../deploy/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - name: healthy
    interval: 1m
    input_series:
      - {series: 'up{job="bequest",instance="a"}', values: 1x20}
      - {series: 'up{job="bequest",instance="b"}', values: 1x20}
      - {series: 'up{job="other",instance="c"}', values: 0x20}
      - {series: 'bequest_joined{job="bequest",instance="a"}', values: 1x20}
      - {series: 'bequest_leader{job="bequest",instance="a",group="kv"}', values: 1x20}
      - {series: 'bequest_leader{job="bequest",instance="b",group="kv"}', values: 0x20}
      - {series: 'bequest_wal_bytes{job="bequest",instance="a",group="kv"}', values: 67x20}
      - {series: 'bequest_wal_limit_bytes{job="bequest",instance="a",group="kv"}', values: 100x20}
      - {series: 'bequest_failovers_total{job="bequest",instance="a",group="kv",cause="transfer"}', values: 0+1x20}
      - series: 'bequest_refusals_total{job="bequest",instance="b",group="kv",operation="write",reason="not_leader"}'
        values: 0+100x20
      - {series: 'bequest_certificate_expiry_timestamp_seconds{use="peer"}', values: 700000x20}
      - {series: 'bequest_store_available{job="bequest",instance="a",group="kv"}', values: 1x20}
      - {series: 'bequest_store_requests_total{instance="a",operation="get",outcome="corrupt"}', values: 0x20}
      - {series: 'bequest_store_requests_total{instance="a",operation="get",outcome="ok"}', values: 0+9x20}
      - {series: 'bequest_role{job="bequest",instance="a",group="kv",role="stopped"}', values: 0x20}
      - {series: 'bequest_peer_stopped{job="bequest",instance="a",group="kv",peer="2"}', values: 0x20}
      - {series: 'bequest_standbys{job="bequest",instance="a",group="kv"}', values: 1x20}
      - {series: 'bequest_diverged{job="bequest",instance="a",group="kv"}', values: 0x20}
      - {series: 'bequest_member_version_max{job="bequest",instance="a",group="kv",member="1"}', values: 2x20}
      - {series: 'bequest_member_version_max{job="bequest",instance="a",group="kv",member="2"}', values: 2x20}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 20m, exp_samples: []}

  - name: faults
    interval: 1m
    input_series:
      - {series: 'up{job="bequest",instance="a"}', values: 0x20}
      - {series: 'up{job="bequest",instance="b"}', values: 1x20}
      - {series: 'bequest_joined{job="bequest",instance="b"}', values: 0x20}
      - {series: 'bequest_leader{job="bequest",group="kv"}', values: 0x20}
      - {series: 'bequest_healthy{job="bequest",group="kv"}', values: 0x20}
      - {series: 'bequest_peer_connected{job="bequest",group="kv",peer="1"}', values: 0x20}
      - {series: 'bequest_follower_lag_entries{job="bequest",group="kv",peer="1"}', values: 60000x20}
      - {series: 'bequest_failovers_total{job="bequest",group="kv",cause="leader_silent"}', values: 0+1x20}
      - {series: 'bequest_zookeeper_connected{job="bequest"}', values: 0x20}
      - {series: 'bequest_zookeeper_request_duration_seconds_bucket{operation="write",le="0.25"}', values: 0+1x20}
      - {series: 'bequest_zookeeper_request_duration_seconds_bucket{operation="write",le="1.0"}', values: 0+9x20}
      - {series: 'bequest_zookeeper_request_duration_seconds_bucket{operation="write",le="+Inf"}', values: 0+9x20}
      - {series: 'bequest_reason{job="bequest",group="kv",code="snapshot_failing"}', values: 1x20}
      - {series: 'bequest_reason{job="bequest",group="full",code="snapshot_corrupt"}', values: 1x20}
      - {series: 'bequest_reason{job="bequest",group="cloned",code="store_shared"}', values: 1x20}
      - {series: 'bequest_leader{job="bequest",group="full"}', values: 1x20}
      - {series: 'bequest_wal_segments{job="bequest",group="full"}', values: 90x20}
      - {series: 'bequest_wal_limit_segments{job="bequest",group="full"}', values: 100x20}
      - {series: 'bequest_state_bytes{job="bequest",group="full"}', values: 80x20}
      - {series: 'bequest_state_limit_bytes{job="bequest",group="full"}', values: 100x20}
      - {series: 'bequest_refusals_total{job="bequest",group="kv",operation="write",reason="busy"}', values: 0+9x20}
      - {series: 'bequest_overloaded{job="bequest",group="kv"}', values: 1x20}
      - {series: 'bequest_overloaded{job="bequest",group="brief"}', values: 0x18 1 0}
      - {series: 'bequest_certificate_expiry_timestamp_seconds{use="peer"}', values: 600000x20}
      - {series: 'bequest_security_reload_failing{use="peer"}', values: 1x20}
      - {series: 'bequest_store_available{job="bequest",group="kv"}', values: 0x20}
      - {series: 'bequest_store_requests_total{instance="a",operation="get",outcome="corrupt"}', values: 0x9 1x10}
      - {series: 'bequest_store_requests_total{instance="b",operation="get",outcome="corrupt"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="BequestNodeDown"}', value: 1}
          - {labels: '{alertname="BequestNoNodeServes"}', value: 1}
          - {labels: '{alertname="BequestNoLeader"}', value: 1}
          - {labels: '{alertname="BequestNodeStarting"}', value: 1}
          - {labels: '{alertname="BequestReplicaUnhealthy"}', value: 1}
          - {labels: '{alertname="BequestPeerUnreachable"}', value: 1}
          - {labels: '{alertname="BequestFollowerLagging"}', value: 1}
          - {labels: '{alertname="BequestFrequentFailovers"}', value: 1}
          - {labels: '{alertname="BequestZooKeeperDisconnected"}', value: 1}
          - {labels: '{alertname="BequestZooKeeperSlow"}', value: 1}
          - {labels: '{alertname="BequestSnapshotsFailing"}', value: 1}
          - {labels: '{alertname="BequestStoreUnavailable"}', value: 1}
          - {labels: '{alertname="BequestStoreShared"}', value: 1}
          - {labels: '{alertname="BequestStoreObjectCorrupt"}', value: 2}
          - {labels: '{alertname="BequestRepairPending"}', value: 1}
          - {labels: '{alertname="BequestWalNearlyFull"}', value: 1}
          - {labels: '{alertname="BequestStateNearlyFull"}', value: 1}
          - {labels: '{alertname="BequestWritesFailing"}', value: 1}
          - {labels: '{alertname="BequestOverloaded"}', value: 1}
          - {labels: '{alertname="BequestCertificateExpiring"}', value: 1}
          - {labels: '{alertname="BequestReloadFailing"}', value: 1}

  - name: leaders that change during every snapshot
    interval: 30s
    input_series:
      - {series: 'bequest_reason{job="bequest",instance="a",group="kv",code="snapshot_failing"}', values: 1 0 0 1 0 0 1 0 0}
      - {series: 'bequest_reason{job="bequest",instance="b",group="kv",code="snapshot_failing"}', values: 0 0 1 0 0 1 0 0 1}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="BequestSnapshotsFailing"}', value: 1}

  - name: replicas
    interval: 1m
    input_series:
      - {series: 'bequest_role{job="bequest",instance="b",group="pair",role="stopped"}', values: 1x370}
      - {series: 'bequest_peer_stopped{job="bequest",instance="a",group="pair",peer="2"}', values: 1x370}
      - {series: 'bequest_standbys{job="bequest",instance="a",group="pair"}', values: 0x370}
      - {series: 'bequest_peer_stopped{job="bequest",instance="a",group="three",peer="2"}', values: 1x370}
      - {series: 'bequest_standbys{job="bequest",instance="a",group="three"}', values: 1x370}
      - {series: 'bequest_peer_connected{job="bequest",instance="a",group="slow",peer="2"}', values: 1x370}
      - {series: 'bequest_standbys{job="bequest",instance="a",group="slow"}', values: 0x370}
      - {series: 'bequest_member_takeover_seconds{job="bequest",instance="a",group="slow",member="1"}', values: 0x370}
      - {series: 'bequest_member_takeover_seconds{job="bequest",instance="a",group="slow",member="2"}', values: 9x370}
      - {series: 'bequest_diverged{job="bequest",instance="a",group="three"}', values: 1x370}
      - {series: 'bequest_member_version_max{job="bequest",instance="a",group="three",member="1"}', values: 2x370}
      - {series: 'bequest_member_version_max{job="bequest",instance="a",group="three",member="3"}', values: 1x370}
    promql_expr_test:
      - expr: count by (alertname, group, peer, member) (ALERTS{alertstate="firing"})
        eval_time: 370m
        exp_samples:
          - {labels: '{alertname="BequestReplicaStopped",group="pair"}', value: 1}
          - {labels: '{alertname="BequestNoStandby",group="pair",peer="2"}', value: 1}
          - {labels: '{alertname="BequestNoStandby",group="slow",peer="2"}', value: 1}
          - {labels: '{alertname="BequestSlowTakeover",group="slow",member="2"}', value: 1}
          - {labels: '{alertname="BequestReplicasDiverged",group="three"}', value: 1}
          - {labels: '{alertname="BequestVersionHeldBack",group="three",member="3"}', value: 1}
