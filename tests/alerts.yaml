# Tests of the alert rules: promtool test rules tests/alerts.yaml

rule_files: [../docs/deploy/alerts.yaml]
evaluation_interval: 1m

tests:
  # A healthy cluster hides neither a lost quorum nor a silent cluster. One isolated peer is no lost quorum.
  - interval: 1m
    input_series:
      - {series: 'ipfscluster_quorum{job="healthy", instance="a"}', values: 1+0x20}
      - {series: 'ipfscluster_quorum{job="healthy", instance="b"}', values: 0+0x20}
      - {series: 'ipfscluster_quorum{job="healthy", instance="a", node="former"}', values: 1 1 stale}
      - {series: 'ipfscluster_quorum{job="split", instance="c"}', values: 1 1 0+0x18}
      - {series: 'ipfscluster_quorum{job="split", instance="d"}', values: 1 1 0+0x18}
      - {series: 'ipfscluster_quorum{job="silent", instance="e"}', values: 1 1 stale}
    alert_rule_test:
      - {eval_time: 1m, alertname: ClusterWithoutQuorum}
      - eval_time: 15m
        alertname: ClusterWithoutQuorum
        exp_alerts:
          - exp_labels: {job: split, severity: critical}
            exp_annotations: &quorum
              summary: No leader has a quorum. Pins are read-only until a majority of the voters is available.
          - exp_labels: {job: silent, severity: critical}
            exp_annotations: *quorum

  # No peer has ever responded.
  - interval: 1m
    alert_rule_test:
      - eval_time: 5m
        alertname: ClusterWithoutQuorum
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: *quorum

  # A problem fires once, and names its cluster.
  - interval: 1m
    input_series:
      - {series: 'ipfscluster_problems{job="one", instance="a", code="ipfs_unwritable"}', values: 1+0x20}
      - {series: 'ipfscluster_problems{job="one", instance="b", code="ipfs_unwritable"}', values: 1+0x20}
      - {series: 'ipfscluster_problems{job="two", instance="c", code="ipfs_unwritable"}', values: 0+0x20}
    alert_rule_test:
      - eval_time: 15m
        alertname: ClusterProblem
        exp_alerts:
          - exp_labels: {job: one, code: ipfs_unwritable, severity: warning}
            exp_annotations:
              summary: The cluster has the problem ipfs_unwritable. See ipfs-cluster-ctl overview.
