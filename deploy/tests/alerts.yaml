# Tests of ../alerts.yaml for `promtool test rules`. A series has one value per minute: `0+5x30` starts at 0 and grows
# by 5 for 30 minutes, `1x30` stays at 1, `_` is a missing value, and `stale` is what a failed scrape leaves.
rule_files: [../alerts.yaml]
tests:
  - name: no alert fires on a healthy cluster, in which node 2 restarts and an election fails some proposals
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a:8001"}', values: "1x30" }
      - { series: 'up{job="kv", instance="b:8001"}', values: "1x9 0 0 1x18" }
      - { series: 'raft_has_leader{job="kv", node="1"}', values: "1x9 0 1x19" }
      - { series: 'raft_has_leader{job="kv", node="2"}', values: "1x9 0 0 0 1x17" }
      - { series: 'raft_failure_tolerance{job="kv", node="1"}', values: "1x9 NaN 0 0 1x17" }
      - { series: 'raft_failure_tolerance_possible{job="kv", node="1"}', values: "1x9 NaN 1x19" }
      - { series: 'raft_member_healthy{job="kv", node="1", peer="2"}', values: "1x9 NaN 0 0 1x17" }
      - { series: 'raft_replicas_differ{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_outvoted{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_timer_failing{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_last_agreement_timestamp_seconds{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_damage_found_total{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_damaged{job="kv", node="1"}', values: "0x9 1 1 0x18" }
      - { series: 'raft_members_replaced_total{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_leader_changes_total{job="kv", node="1"}', values: "1x9 2 3 4x18" }
      - { series: 'raft_voters{job="kv", node="1"}', values: "3x30" }
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="0.25"}', values: "0+999x30" }
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="0.5"}', values: "0+1000x30" }
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="+Inf"}', values: "0+1000x30" }
      - { series: 'raft_unapplied_bytes{job="kv", node="1"}', values: "1000x9 40000000 1000x19" }
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="committed"}', values: "0+100x30" }
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="refused"}', values: "0+50x30" }
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="no_leader"}', values: "0x9 50x20" }
      - { series: 'raft_snapshots_total{job="kv", node="1", event="taken"}', values: "0+1x30" }
      - { series: 'raft_snapshots_total{job="kv", node="1", event="not_taken"}', values: "0x30" }
      - { series: 'raft_disk_free_bytes{job="kv", node="1"}', values: "1300x9 900 1300x19" }
      - { series: 'raft_snapshot_space_bytes{job="kv", node="1"}', values: "1000x30" }
      - { series: 'raft_sessions{job="kv", node="1"}', values: "5000x30" }
      - { series: 'raft_refused_total{job="kv", node="1", reason="joining"}', values: "0x9 3x20" }
      - { series: 'raft_tls_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "2592000x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="POST", route="/v1/commands", status="200"}', values: "0+100x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="POST", route="/v1/commands", status="409"}', values: "0+50x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="POST", route="/v1/commands", status="503"}', values: "0x9 100x20" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="GET", route="/leader", status="503"}', values: "0+60x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="GET", route="/readyz", status="503"}', values: "0+60x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="POST", route="/v1/commands", le="1"}', values: "0+100x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="POST", route="/v1/commands", le="2.5"}', values: "0+100x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="POST", route="/v1/commands", le="+Inf"}', values: "0+100x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="GET", route="/v1/log", le="1"}', values: "0x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="GET", route="/v1/log", le="2.5"}', values: "0+100x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="GET", route="/v1/log", le="+Inf"}', values: "0+100x30" }
      - { series: 'raft_http_connections{job="kv", node="1"}', values: "3000x9 4096 3000x19" }
      - { series: 'raft_http_connections_limit{job="kv", node="1"}', values: "4096x30" }
      - { series: 'raft_http_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "2592000x30" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="DatabaseLocked", urgency="now"}', values: "0x9 1 0x19" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="UpgradeNotAllowed", urgency="wait"}', values: "1x30" }
      # A cluster of one node cannot tolerate a failure.
      - { series: 'raft_failure_tolerance{job="single", node="1"}', values: "0x30" }
      - { series: 'raft_failure_tolerance_possible{job="single", node="1"}', values: "0x30" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }

  - name: old events cause no alert after a failed scrape (1), a restart (2) or two hours without Prometheus (3)
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a:8001"}', values: "1x99 0 1x220" }
      - { series: 'raft_members_replaced_total{job="kv", node="1"}', values: "0 1x98 stale 1x220" }
      - { series: 'raft_members_replaced_total{job="kv", node="2"}', values: "0 1x98 stale 0x220" }
      - { series: 'raft_members_replaced_total{job="kv", node="3"}', values: "0 1x98 _x120 1x100" }
      - { series: 'raft_damage_found_total{job="kv", node="1"}', values: "0 1x98 stale 1x220" }
      - { series: 'raft_damage_found_total{job="kv", node="2"}', values: "0 1x98 stale 0x220" }
      - { series: 'raft_damage_found_total{job="kv", node="3"}', values: "0 1x98 _x120 1x100" }
      - { series: 'raft_snapshots_total{job="kv", node="1", event="not_taken"}', values: "0 1x98 stale 1x220" }
      - { series: 'raft_snapshots_total{job="kv", node="2", event="not_taken"}', values: "0 1x98 stale 0x220" }
      - { series: 'raft_snapshots_total{job="kv", node="3", event="not_taken"}', values: "0 1x98 _x120 1x100" }
      - { series: 'raft_leader_changes_total{job="kv", node="1"}', values: "0 50x98 stale 50x220" }
      - { series: 'raft_leader_changes_total{job="kv", node="2"}', values: "0 50x98 stale 1x220" }
      - { series: 'raft_leader_changes_total{job="kv", node="3"}', values: "0 50x98 _x120 50x100" }
      - { series: 'raft_voters{job="kv", node="1"}', values: "3x99 stale 3x220" }
      - { series: 'raft_outvoted{job="kv", node="1"}', values: "1 0x98 stale 0x220" }
      - { series: 'raft_refused_total{job="kv", node="1", reason="joining"}', values: "0 9x98 stale 9x220" }
      - { series: 'raft_refused_total{job="kv", node="2", reason="joining"}', values: "0 9x98 stale 1x220" }
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="unknown"}', values: "0 9x98 stale 9x220" }
      - { series: 'raft_proposals_total{job="kv", node="2", outcome="unknown"}', values: "0 9x98 stale 1x220" }
      - { series: 'raft_http_requests_total{job="kv", node="1", route="/v1/log", status="503"}', values: "0 9x98 stale 9x220" }
      - { series: 'raft_http_requests_total{job="kv", node="2", route="/v1/log", status="503"}', values: "0 9x98 stale 1x220" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[4h])', eval_time: 320m, exp_samples: [] }

  - name: no alert fires in a rolling upgrade of five nodes, in which each leader hands over to the node that stops next
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a:8001"}', values: "1x19 0 1x19" }
      - { series: 'up{job="kv", instance="e:8001"}', values: "1x27 0 1x11" }
      - { series: 'raft_voters{job="kv", node="1"}', values: "5x19 stale 5x19" }
      - { series: 'raft_voters{job="kv", node="5"}', values: "5x27 stale 5x11" }
      - { series: 'raft_leader_changes_total{job="kv", node="1"}', values: "1x18 2 stale 1 2 2 3 3 4 4 5x12" }
      - { series: 'raft_leader_changes_total{job="kv", node="5"}', values: "1x19 2 2 3 3 4 4 5 6 stale 1x11" }
      - { series: 'raft_has_leader{job="kv", node="1"}', values: "1x19 stale 0 1x18" }
      - { series: 'raft_has_leader{job="kv", node="5"}', values: "1x27 stale 0 1x10" }
      - { series: 'raft_failure_tolerance{job="kv", node="5"}', values: "_x19 1x7 stale" }
      - { series: 'raft_failure_tolerance_possible{job="kv", node="5"}', values: "_x19 2x7 stale" }
      - { series: 'raft_last_agreement_timestamp_seconds{job="kv", node="1"}', values: "60x19 stale 0x19" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="UpgradeNotAllowed", urgency="wait"}', values: "0x19 stale 1x19" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[40m])', eval_time: 40m, exp_samples: [] }

  - name: the health checks of a router below a prefix are no errors
    interval: 1m
    input_series:
      - { series: 'raft_http_requests_total{job="kv", node="1", route="/raft/v1/commands", status="200"}', values: "0+100x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", route="/raft/leader", status="503"}', values: "0+60x30" }
    alert_rule_test:
      - { alertname: RaftHttpErrors, eval_time: 20m, exp_alerts: [] }

  - name: after a restart, the warning about the certificate for HTTPS can precede its metric
    interval: 1m
    input_series:
      - { series: 'raft_health_warning{job="kv", node="1", kind="CertificateExpires", urgency="today"}', values: "1x9 stale 1x19" }
      - { series: 'raft_http_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "864000x9 stale _ 864000x18" }
    alert_rule_test:
      - { alertname: RaftCertificateExpires, eval_time: 11m, exp_alerts: [] }

  - name: a node is down
    interval: 1m
    input_series:
      - { series: 'up{job="kv", instance="a:8001"}', values: "0x30" }
    alert_rule_test:
      - alertname: RaftNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, instance: "a:8001", severity: critical }
            exp_annotations:
              summary: No metrics from a:8001. Check the process, the network and the token.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: the job has no targets
    interval: 1m
    input_series: []
    alert_rule_test:
      - alertname: RaftNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: critical }
            exp_annotations:
              summary: No metrics from any node. Check the process, the network and the token.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: no node knows a leader
    interval: 1m
    input_series:
      - { series: 'raft_has_leader{job="kv", node="1"}', values: "0x30" }
      - { series: 'raft_has_leader{job="kv", node="2"}', values: "0x30" }
    alert_rule_test:
      - alertname: RaftNoLeader
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: critical }
            exp_annotations:
              summary: kv has no leader. Check that a majority of the voters run and reach each other.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a voter is missing, and the leader changes
    interval: 1m
    input_series:
      - { series: 'raft_failure_tolerance{job="kv", node="1"}', values: "0x15 NaN NaN NaN NaN NaN" }
      - { series: 'raft_failure_tolerance{job="kv", node="2"}', values: "_x15 NaN 0x15" }
      - { series: 'raft_failure_tolerance_possible{job="kv", node="1"}', values: "1x15 NaN NaN NaN NaN NaN" }
      - { series: 'raft_failure_tolerance_possible{job="kv", node="2"}', values: "_x15 NaN 1x15" }
    alert_rule_test:
      - alertname: RaftNoFailureTolerance
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: critical }
            exp_annotations:
              summary: One more failure stops kv. Bring back the node that `raftctl status` names. Replace it only while the others are a healthy majority.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a member is behind
    interval: 1m
    input_series:
      - { series: 'raft_member_healthy{job="kv", node="1", peer="3"}', values: "0x30" }
      - { series: 'raft_member_healthy{job="kv", node="2", peer="3"}', values: "_x19 NaN NaN" }
    alert_rule_test:
      - alertname: RaftMemberUnhealthy
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, peer: "3", severity: warning }
            exp_annotations:
              summary: Node 3 is silent or behind. Check its disk and its network.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: the replicas differ
    interval: 1m
    input_series:
      - { series: 'raft_replicas_differ{job="kv", node="1"}', values: "0x19 1" }
    alert_rule_test:
      - alertname: RaftReplicasDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: critical }
            exp_annotations:
              summary: The replicas of kv differ. Replace no node, and follow docs/compare.md.
              runbook: docs/alerts.md#data

  - name: the leader changes every minute
    interval: 1m
    input_series:
      - { series: 'raft_leader_changes_total{job="kv", node="1"}', values: "0+1x30" }
      - { series: 'raft_voters{job="kv", node="1"}', values: "3x30" }
    alert_rule_test:
      - alertname: RaftFrequentElections
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: warning }
            exp_annotations:
              summary: The leader of kv changes often. `raftctl status` shows the causes.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: one sync in ten is slow
    interval: 1m
    input_series:
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="0.25"}', values: "0+90x30" }
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="0.5"}', values: "0+100x30" }
      - { series: 'raft_write_duration_seconds_bucket{job="kv", node="1", le="+Inf"}', values: "0+100x30" }
    alert_rule_test:
      - alertname: RaftSlowDisk
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 syncs slowly. Use a faster disk, or raise the election timeouts and this rule's threshold.
              runbook: docs/alerts.md#speed-and-clients

  - name: 40 MB wait to be applied
    interval: 1m
    input_series:
      - { series: 'raft_unapplied_bytes{job="kv", node="1"}', values: "40000000x30" }
    alert_rule_test:
      - alertname: RaftSlowStateMachine
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 applies commands too slowly. Reduce the load, or speed up the state machine.
              runbook: docs/alerts.md#speed-and-clients

  - name: one proposal in twenty fails
    interval: 1m
    input_series:
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="committed"}', values: "0+95x30" }
      - { series: 'raft_proposals_total{job="kv", node="1", outcome="busy"}', values: "0+5x30" }
    alert_rule_test:
      - alertname: RaftProposalsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: critical }
            exp_annotations:
              summary: More than 1% of the proposals to kv fail. The label `outcome` says why.
              runbook: docs/alerts.md#speed-and-clients

  - name: a snapshot fails
    interval: 1m
    input_series:
      - { series: 'raft_snapshots_total{job="kv", node="1", event="not_taken"}', values: "0x15 1x15" }
    alert_rule_test:
      - alertname: RaftSnapshotFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", event: not_taken, severity: warning }
            exp_annotations:
              summary: Node 1 cannot take a snapshot, so its log grows. Check the free space on its disk.
              runbook: docs/alerts.md#disk-space

  - name: the disk fills, but a snapshot still fits
    interval: 1m
    input_series:
      - { series: 'raft_disk_free_bytes{job="kv", node="1"}', values: "1300-10x30" }
      - { series: 'raft_snapshot_space_bytes{job="kv", node="1"}', values: "1000x30" }
    alert_rule_test:
      - alertname: RaftLowDiskSpace
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 is running out of disk space for snapshots. Free some space, or enlarge its disk.
              runbook: docs/alerts.md#disk-space

  - name: a node has health warnings, two of which have alerts of their own
    interval: 1m
    input_series:
      - { series: 'raft_health_warning{job="kv", node="1", kind="LogFillsDisk", urgency="now"}', values: "1x30" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="Damaged", urgency="now"}', values: "1x30" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="WrongClock", urgency="today"}', values: "1x30" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="TimerFails", urgency="today"}', values: "1x30" }
    alert_rule_test:
      - alertname: RaftUrgentWarning
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", kind: LogFillsDisk, urgency: now, severity: critical }
            exp_annotations:
              summary: Node 1 has the warning LogFillsDisk. `raftctl status` says what to do.
              runbook: docs/alerts.md#nodes-and-the-leader
      - alertname: RaftHealthWarning
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", kind: WrongClock, urgency: today, severity: warning }
            exp_annotations:
              summary: Node 1 has the warning WrongClock. `raftctl status` says what to do.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: the timer fails
    interval: 1m
    input_series:
      - { series: 'raft_timer_failing{job="kv", node="1"}', values: "0x19 1" }
    alert_rule_test:
      - alertname: RaftTimerFails
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: warning }
            exp_annotations:
              summary: The timer of kv does not handle its deadlines. raftctl status names the error.
              runbook: docs/alerts.md#data

  - name: clients do not close their sessions
    interval: 1m
    input_series:
      - { series: 'raft_sessions{job="kv", node="1"}', values: "7000+100x30" }
    alert_rule_test:
      - alertname: RaftManySessions
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, severity: warning }
            exp_annotations:
              summary: kv is running out of sessions. Close them, or lower session_timeout.
              runbook: docs/alerts.md#speed-and-clients

  - name: a node of another cluster keeps connecting
    interval: 1m
    input_series:
      - { series: 'raft_refused_total{job="kv", node="1", reason="wrong_cluster"}', values: "0+5x30" }
    alert_rule_test:
      - alertname: RaftInputRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", reason: wrong_cluster, severity: warning }
            exp_annotations:
              summary: Node 1 keeps refusing input (wrong_cluster). Its log names the sender.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a certificate expires in 13 days
    interval: 1m
    input_series:
      - { series: 'raft_tls_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "1123200x30" }
    alert_rule_test:
      - alertname: RaftCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: The certificate of node 1 or of its CA is valid for less than 14 days. Renew it.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: each expiry has one alert, for the node (1), its CA (2), HTTPS (3), and after it has passed (4)
    interval: 1m
    input_series:
      - { series: 'raft_tls_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "864000x30" }
      - { series: 'raft_health_warning{job="kv", node="1", kind="CertificateExpires", urgency="today"}', values: "1x30" }
      # The CA of node 1 has just expired, which must not end the alert for its own certificate.
      - { series: 'raft_health_warning{job="kv", node="1", kind="CertificateExpired", urgency="now"}', values: "0x19 1x10" }
      - { series: 'raft_tls_certificate_expiry_timestamp_seconds{job="kv", node="2"}', values: "2592000x30" }
      - { series: 'raft_health_warning{job="kv", node="2", kind="CertificateExpires", urgency="today"}', values: "1x30" }
      - { series: 'raft_http_certificate_expiry_timestamp_seconds{job="kv", node="3"}', values: "864000x30" }
      - { series: 'raft_health_warning{job="kv", node="3", kind="CertificateExpires", urgency="today"}', values: "1x30" }
      - { series: 'raft_tls_certificate_expiry_timestamp_seconds{job="kv", node="4"}', values: "0x30" }
      - { series: 'raft_http_certificate_expiry_timestamp_seconds{job="kv", node="4"}', values: "0x30" }
      - { series: 'raft_health_warning{job="kv", node="4", kind="CertificateExpired", urgency="now"}', values: "1x30" }
    alert_rule_test:
      - { alertname: RaftHealthWarning, eval_time: 20m, exp_alerts: [] }
      - alertname: RaftCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: The certificate of node 1 or of its CA is valid for less than 14 days. Renew it.
              runbook: docs/alerts.md#nodes-and-the-leader
          - exp_labels: { job: kv, node: "2", severity: warning }
            exp_annotations:
              summary: The certificate of node 2 or of its CA is valid for less than 14 days. Renew it.
              runbook: docs/alerts.md#nodes-and-the-leader
      - alertname: RaftHttpCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "3", severity: warning }
            exp_annotations:
              summary: The HTTP certificate of node 3 is valid for less than 14 days. Renew it.
              runbook: docs/alerts.md#nodes-and-the-leader
      - alertname: RaftUrgentWarning
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "4", kind: CertificateExpired, urgency: now, severity: critical }
            exp_annotations:
              summary: Node 4 has the warning CertificateExpired. `raftctl status` says what to do.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a node cannot repair its damage
    interval: 1m
    input_series:
      - { series: 'raft_damaged{job="kv", node="1"}', values: "0x9 1x20" }
      - { series: 'raft_damaged{job="kv", node="2"}', values: "0x30" }
      - { series: 'raft_damage_found_total{job="kv", node="1"}', values: "0x9 1x20" }
      - { series: 'raft_damage_found_total{job="kv", node="2"}', values: "0x30" }
    alert_rule_test:
      - alertname: RaftDamageFound
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 has found damaged data. Check its disk.
              runbook: docs/alerts.md#data
      - alertname: RaftDamaged
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: critical }
            exp_annotations:
              summary: Node 1 has not repaired its damaged data. Keep it running, and see `raftctl status`.
              runbook: docs/alerts.md#data

  - name: a node returns with an empty folder, which an old node or a new one counts
    interval: 1m
    input_series:
      - { series: 'raft_members_replaced_total{job="kv", node="1"}', values: "0x9 1x20" }
      - { series: 'raft_members_replaced_total{job="new", node="4"}', values: "_x9 1x20" }
    alert_rule_test:
      - alertname: RaftMemberReplaced
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: new, severity: warning }
            exp_annotations:
              summary: A node of new has lost its data folder. Check that the folder is on a lasting volume.
              runbook: docs/alerts.md#nodes-and-the-leader
          - exp_labels: { job: kv, severity: warning }
            exp_annotations:
              summary: A node of kv has lost its data folder. Check that the folder is on a lasting volume.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a member is replaced for the second time, while Prometheus is down for two hours
    interval: 1m
    input_series:
      - { series: 'raft_members_replaced_total{job="kv", node="1"}', values: "0 1x98 _x120 2x100" }
    alert_rule_test:
      - alertname: RaftMemberReplaced
        eval_time: 230m
        exp_alerts:
          - exp_labels: { job: kv, severity: warning }
            exp_annotations:
              summary: A node of kv has lost its data folder. Check that the folder is on a lasting volume.
              runbook: docs/alerts.md#nodes-and-the-leader
      - { alertname: RaftMemberReplaced, eval_time: 290m, exp_alerts: [] }

  - name: an HTTP server fails, is slow and almost full, and its certificate expires, while its health checks succeed
    interval: 1m
    input_series:
      - { series: 'raft_http_requests_total{job="kv", node="1", method="PUT", route="/kv/{key}", status="200"}', values: "0+90x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="PUT", route="/kv/{key}", status="504"}', values: "0+10x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="GET", route="/livez", status="200"}', values: "0+600x30" }
      - { series: 'raft_http_requests_total{job="kv", node="1", method="GET", route="/metrics", status="200"}', values: "0+600x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="PUT", route="/kv/{key}", le="1"}', values: "0+90x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="PUT", route="/kv/{key}", le="2.5"}', values: "0+100x30" }
      - { series: 'raft_http_request_duration_seconds_bucket{job="kv", node="1", method="PUT", route="/kv/{key}", le="+Inf"}', values: "0+100x30" }
      - { series: 'raft_http_connections{job="kv", node="1"}', values: "3500x30" }
      - { series: 'raft_http_connections_limit{job="kv", node="1"}', values: "4096x30" }
      - { series: 'raft_http_certificate_expiry_timestamp_seconds{job="kv", node="1"}', values: "864000x30" }
    alert_rule_test:
      - alertname: RaftHttpErrors
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: critical }
            exp_annotations:
              summary: More than 5% of the HTTP requests to node 1 fail. The labels `route` and `status` say which.
              runbook: docs/alerts.md#speed-and-clients
      - alertname: RaftHttpSlowCommands
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 answers commands slowly. Check the disks, the network and the state machine.
              runbook: docs/alerts.md#speed-and-clients
      - alertname: RaftHttpManyConnections
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: Node 1 is near its limit of HTTP connections. Make the clients' pools smaller, or use more nodes.
              runbook: docs/alerts.md#speed-and-clients
      - alertname: RaftHttpCertificateExpires
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: warning }
            exp_annotations:
              summary: The HTTP certificate of node 1 is valid for less than 14 days. Renew it.
              runbook: docs/alerts.md#nodes-and-the-leader

  - name: a node is outvoted, and rebuilds its state within a minute
    interval: 1m
    input_series:
      - { series: 'raft_outvoted{job="kv", node="1"}', values: "0x9 1 0x80" }
    alert_rule_test:
      - alertname: RaftOutvoted
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: kv, node: "1", severity: critical }
            exp_annotations:
              summary: Node 1 was outvoted, but may be right. Keep its data folder, and follow docs/compare.md.
              runbook: docs/alerts.md#data
      - { alertname: RaftOutvoted, eval_time: 80m, exp_alerts: [] }

  - name: two days without an agreement cause an alert, also after a failed scrape, but restarts and disabled comparisons do not
    interval: 4m # 360 values a day
    input_series:
      - { series: 'raft_last_agreement_timestamp_seconds{job="never", node="1"}', values: "0x399 stale 0x379" }
      - { series: 'raft_last_agreement_timestamp_seconds{job="once", node="1"}', values: "0 240x779" }
      - { series: 'raft_last_agreement_timestamp_seconds{job="restarted", node="1"}', values: "0x359 86400x9 0x410" }
      - { series: 'raft_last_agreement_timestamp_seconds{job="disabled", node="1"}', values: "-1+0x780" }
    alert_rule_test:
      - { alertname: RaftReplicasNotCompared, eval_time: 49h, exp_alerts: [] }
      - alertname: RaftReplicasNotCompared
        eval_time: 51h
        exp_alerts:
          - exp_labels: { job: never, severity: warning }
            exp_annotations:
              summary: No comparison has found the replicas of never equal for two days. Run `raftctl compare`.
              runbook: docs/alerts.md#data
          - exp_labels: { job: once, severity: warning }
            exp_annotations:
              summary: No comparison has found the replicas of once equal for two days. Run `raftctl compare`.
              runbook: docs/alerts.md#data
