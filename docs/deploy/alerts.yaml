# Alert rules for Prometheus. Each peer serves its metrics at /metrics of the REST API, and with `enable_stats` also at
# `observations.metrics.prometheus_endpoint`.
#
# All labels except those in `without` identify a cluster. So give each cluster its own job, or a label such as `cluster`.
# Add further labels that differ between peers to `without`.

groups:
  - name: ipfs-cluster
    rules:
      - alert: ClusterWithoutQuorum
        # Also fires for a day after the last metric of a cluster.
        expr: |
          (max without (instance, pod, node, controller_revision_hash) (max_over_time(ipfscluster_quorum[1d]))
            unless max without (instance, pod, node, controller_revision_hash) (ipfscluster_quorum) == 1)
            or absent(max_over_time(ipfscluster_quorum[1d]))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No leader has a quorum. Pins are read-only until a majority of the voters is available.
      - alert: ClusterPinsLost
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_pins_lost) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} pins may be lost. ipfs-cluster-ctl overview names them and the cause."
      - alert: ClusterPinsUnavailable
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_pins_by_replicas{class="unavailable"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} pins cannot be read. See ipfs-cluster-ctl overview."
      - alert: ClusterHistoryDiffers
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_problems{code="history_differs"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Members have different pins after the same writes. See ipfs-cluster-ctl overview.
      - alert: ClusterDamagedCopies
        expr: |
          increase(ipfscluster_damaged_copies_total{outcome="found"}[1h]) > 0
            or increase(ipfscluster_damaged_blocks_total{outcome="found"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damaged content. Check its disk, and run ipfs-cluster-ctl verify."
      - alert: ClusterVerificationOverdue
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_problems{code="verification_overdue"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A peer has not hashed all of its copies for two intervals. See ipfs-cluster-ctl overview.
      - alert: ClusterPeerMissing
        expr: ipfscluster_members - ipfscluster_members_connected > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not connected to {{ $value }} members."
      - alert: ClusterPinsUnderReplicated
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_pins_by_replicas{class="under_replicated"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pins have lost replicas. See ipfs-cluster-ctl repair status."
      - alert: ClusterProblem
        expr: |
          max without (instance, pod, node, controller_revision_hash) (ipfscluster_problems{
            code=~"task_stalled|fenced|content_lost|no_target|disk_full|ipfs_unreachable|repair_paused|clock_off|site|site_unpinned|certificate|names|denylist|status_unknown|open_api|catalog_stale|catalog_too_large|ipfs_unwritable|shared_store|queue_stalled|pins_unconfirmed|pins_below_minimum|store_loading|folder_incomplete|not_replicated|writes_interrupted|dht_unreachable|shards_missing|other_cluster|single_peer|ignored_key|metric_missing|restore_unfinished|notifications"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has the problem {{ $labels.code }}. See ipfs-cluster-ctl overview."
      - alert: ClusterSettingsDiffer
        expr: max without (instance, pod, node, controller_revision_hash) (ipfscluster_problems{code="settings_differ"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Peers have different settings, which can make private content public. See ipfs-cluster-ctl overview.
      - alert: ClusterPinErrors
        expr: ipfscluster_pins_pin_error > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot pin {{ $value }} CIDs. See ipfs-cluster-ctl status --filter error."
      - alert: ClusterPinsNotAnnounced
        expr: ipfscluster_announcement_delay_seconds > 4 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The announcements of {{ $labels.instance }} are late. See ipfs-cluster-ctl announcements."
      - alert: ClusterWithoutPublicAddress
        expr: ipfscluster_public_addresses < 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Other IPFS nodes cannot reach {{ $labels.instance }}. See ipfs-cluster-ctl pin explain."
      - alert: ClusterPeerBehind
        expr: ipfscluster_raft_committed_index - ipfscluster_raft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not applied {{ $value }} committed log entries."
      - alert: ClusterSlowDisk
        expr: |
          rate(ipfscluster_write_seconds_total{stage="sync"}[5m])
            / rate(ipfscluster_write_stage_runs_total{stage="sync"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncing the log takes {{ $value | humanizeDuration }} on {{ $labels.instance }}."
      - alert: ClusterSlowApi
        expr: |
          histogram_quantile(0.99, sum by (instance, le)
            (rate(ipfscluster_http_request_seconds_bucket{server="rest"}[5m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the REST requests to {{ $labels.instance }} take more than {{ $value }} s."
