# Prometheus alert rules for bequest. They expect one scrape job per cluster, with a name that starts with "bequest".
groups:
  - name: bequest
    rules:
      - alert: BequestNodeDown
        expr: up{job=~"bequest.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          description: Check that the node runs, and the scrape's credentials. If it is gone, start a replacement.

      - alert: BequestNoNodeServes
        expr: max by (job) (up{job=~"bequest.*"}) unless on (job) bequest_joined == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Every node of {{ $labels.job }} is down or still starting."
          description: Run `bequest status` and `bequest doctor`, and read the nodes' logs.

      - alert: BequestNoLeader
        expr: max by (job, group) (bequest_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has no working leader."
          description: Read the reason in /status on each node, and run `bequest doctor`.

      - alert: BequestNodeStarting
        expr: bequest_joined == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not joined its group."
          description: Read the reason in /status. The node may be waiting for ZooKeeper, or restoring a large state.

      - alert: BequestReplicaUnhealthy
        expr: bequest_healthy == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve group {{ $labels.group }}."
          description: Read the reason in /status.

      - alert: BequestPeerUnreachable
        expr: bequest_peer_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to node {{ $labels.peer }}."
          description: Start that node, or check its peer port and certificate.

      - alert: BequestReplicaStopped
        expr: bequest_role{role="stopped"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The replica of group {{ $labels.group }} on {{ $labels.instance }} has stopped."
          description: Run `bequest doctor` for the cause. Fix it, then restart the node or join the group again.

      - alert: BequestNoStandby
        expr: (bequest_peer_stopped == 1 or bequest_peer_connected == 1) and ignoring (peer) bequest_standbys == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node could take over group {{ $labels.group }}: node {{ $labels.peer }} runs, but cannot serve."
          description: Run `bequest doctor` for the cause and the remedy.

      - alert: BequestSlowTakeover
        expr: max by (job, group, member) (bequest_member_takeover_seconds) >= 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} would need {{ $value }} s to take over group {{ $labels.group }}."
          description: Check its state machine and its disk, or set --takeover-bound.

      - alert: BequestReplicasDiverged
        expr: bequest_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} has diverged between {{ $labels.instance }} and another node."
          description: >-
            Run `bequest doctor` for the first index. Decide which replica is wrong, and rebuild that one with
            `bequest rebuild ID` or Client::rebuild.

      - alert: BequestVersionHeldBack
        expr: |
          max by (job, group, member) (bequest_member_version_max)
          < on (job, group) group_left max by (job, group) (bequest_member_version_max)
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.member }} holds group {{ $labels.group }} at version {{ $value }}."
          description: Run the newer state machine on that node, or remove it from the group.

      - alert: BequestFollowerLagging
        expr: bequest_follower_lag_entries > 50000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is {{ $value }} entries behind in group {{ $labels.group }}."
          description: A failover to it will be slow. Check its disk, its CPU and the network.

      - alert: BequestFrequentFailovers
        expr: sum by (job, group) (increase(bequest_failovers_total{cause!="transfer"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} changes its leader repeatedly."
          description: See the causes in /ui. For leader_silent, look for pauses, or raise --election-timeout.

      - alert: BequestZooKeeperDisconnected
        expr: bequest_zookeeper_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no connection to ZooKeeper."
          description: Run `bequest doctor` on that host.

      - alert: BequestZooKeeperSlow
        expr: |
          histogram_quantile(0.99, rate(bequest_zookeeper_request_duration_seconds_bucket{operation="write"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "ZooKeeper's 99th percentile write latency is {{ $value | humanizeDuration }}."
          description: Check the disks of ZooKeeper's transaction logs, and its garbage collection.

      - alert: BequestSnapshotsFailing
        # By group and with a short memory, because leaders may change faster than the alert could fire for one of them.
        expr: max by (job, group) (max_over_time(bequest_reason{code="snapshot_failing"}[70s])) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Snapshots of group {{ $labels.group }} fail, so writes will stop when the WAL is full."
          description: Read the reason in /status on each node.

      - alert: BequestStoreUnavailable
        expr: bequest_store_available == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the snapshot store of group {{ $labels.group }}."
          description: Read store.problem in /status. If no node can write to it, writes stop when the WAL is full.

      - alert: BequestStoreShared
        expr: bequest_reason{code="store_shared"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A clone of group {{ $labels.group }} has written to its snapshot store, so no objects are deleted."
          description: Stop one of the two copies for good, then run `bequest group store --reclaim` on the other.

      # The second half covers a restore that meets the object before the node's first scrape.
      - alert: BequestStoreObjectCorrupt
        expr: |
          increase(bequest_store_requests_total{outcome="corrupt"}[1h]) > 0
          or (bequest_store_requests_total{outcome="corrupt"} > 0 unless bequest_store_requests_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has read a corrupt object from a snapshot store."
          description: Its log names the object. The leader replaces it; find out what damaged it.

      - alert: BequestRepairPending
        expr: bequest_reason{code=~"snapshot_corrupt|awaiting_repair"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Stored data of group {{ $labels.group }} is missing or corrupt, and has not been replaced yet."
          description: Read the reason in /status. Keep the disk of every node that still has the state.

      # Under load the WAL stays below two thirds of its limit. An idle group takes no snapshots, so their age
      # alone is no fault.
      - alert: BequestWalNearlyFull
        expr: |
          (bequest_wal_bytes / bequest_wal_limit_bytes > 0.85 or bequest_wal_segments / bequest_wal_limit_segments > 0.85)
          and bequest_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The WAL of group {{ $labels.group }} is at {{ $value | humanizePercentage }} of its limit."
          description: Snapshots do not keep up. Reduce the write rate, or raise the limit with `bequest group limits`.

      - alert: BequestStateNearlyFull
        expr: max by (job, group) (bequest_state_bytes / bequest_state_limit_bytes) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The state of group {{ $labels.group }} is at {{ $value | humanizePercentage }} of its limit."
          description: Delete or compact data, or raise the limit with `bequest group limits`.

      - alert: BequestWritesFailing
        expr: sum by (job, group, reason) (rate(bequest_refusals_total{operation="write",reason=~"busy|unknown"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes to group {{ $labels.group }} keep failing as {{ $labels.reason }}."
          description: The group is overloaded, its WAL is full, or ZooKeeper is unstable.

      - alert: BequestOverloaded
        expr: avg_over_time(bequest_overloaded[2m]) > 0.5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing calls to group {{ $labels.group }} because of load."
          description: bequest_busy_total has the cause, and the node's log has the remedy.

      - alert: BequestCertificateExpiring
        expr: bequest_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.use }} certificate of {{ $labels.instance }} expires within a week."
          description: Replace its files. The node reloads them without a restart.

      - alert: BequestReloadFailing
        expr: bequest_security_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its changed {{ $labels.use }} files."
          description: It still uses their previous content, but would not restart. Its log has the cause.
