# Alert rules for Prometheus. Each cluster is one job, which scrapes every node, not a load balancer:
#
#   rule_files: [alerts.yaml]
#   scrape_configs:
#     - job_name: kv
#       scrape_interval: 15s
#       scheme: https                                           # these two lines only with --http-cert
#       tls_config: { ca_file: ca.pem }
#       authorization: { credentials_file: token }              # a token with the permission `read`
#       static_configs:
#         - targets: [a.example:8001, b.example:8001, c.example:8001]
#
# Only RaftNodeDown names the job. The thresholds suit the default settings of a node. `runbook` names the part of
# the manual that says what to do.
groups:
  - name: raft
    interval: 15s # With the default of 1m, RaftNoLeader would take two minutes.
    rules:
      # The other alerts are silent without metrics, so this one also fires if the job has no targets.
      - alert: RaftNodeDown
        expr: up{job="kv"} == 0 or absent(up{job="kv"})
        for: 2m # longer than a restart
        labels: { severity: critical }
        annotations:
          summary: No metrics from {{ or $labels.instance "any node" }}. Check the process, the network and the token.
          runbook: docs/alerts.md#nodes-and-the-leader

      # Unlike the sum of raft_is_leader, this stays quiet if only the leader cannot be scraped.
      - alert: RaftNoLeader
        expr: max by (job) (raft_has_leader) == 0
        for: 30s # an election takes about a second
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader. Check that a majority of the voters run and reach each other."
          runbook: docs/alerts.md#nodes-and-the-leader

      # Only the leader knows the tolerance. The others report NaN, which `max` ignores. Without the label of the
      # node, the alert outlasts a change of the leader.
      - alert: RaftNoFailureTolerance
        expr: max by (job) (raft_failure_tolerance) == 0 and max by (job) (raft_failure_tolerance_possible) > 0
        for: 10m # longer than a rolling restart
        labels: { severity: critical }
        annotations:
          summary: One more failure stops {{ $labels.job }}. Bring back the node that `raftctl status` names. Replace it only while the others are a healthy majority.
          runbook: docs/alerts.md#nodes-and-the-leader

      # This also covers learners, and a voter whose loss a larger cluster still tolerates.
      - alert: RaftMemberUnhealthy
        expr: max by (job, peer) (raft_member_healthy) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} is silent or behind. Check its disk and its network.
          runbook: docs/alerts.md#nodes-and-the-leader

      # The next two alerts cover the health warnings that have no alert of their own.
      - alert: RaftUrgentWarning
        expr: raft_health_warning{urgency="now", kind!~"ReplicasDiffer|Outvoted|Damaged"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} has the warning {{ $labels.kind }}. `raftctl status` says what to do.
          runbook: docs/alerts.md#nodes-and-the-leader

      - alert: RaftHealthWarning
        expr: raft_health_warning{urgency="today", kind!~"LowDiskSpace|SnapshotRefused|SnapshotFailed|TimerFails|CertificateExpires"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} has the warning {{ $labels.kind }}. `raftctl status` says what to do.
          runbook: docs/alerts.md#nodes-and-the-leader

      - alert: RaftReplicasDiffer
        expr: raft_replicas_differ == 1
        labels: { severity: critical }
        annotations:
          summary: The replicas of {{ $labels.job }} differ. Replace no node, and follow docs/compare.md.
          runbook: docs/alerts.md#data

      # A small state is rebuilt within seconds, but someone must still find the cause. So the alert lasts an hour.
      - alert: RaftOutvoted
        expr: max_over_time(raft_outvoted[1h]) == 1
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} was outvoted, but may be right. Keep its data folder, and follow docs/compare.md.
          runbook: docs/alerts.md#data

      # The metric is 0 after a start, which makes the expression true at once. So most of the waiting time is in `for`.
      # The metric is -1 if no comparison is scheduled. Without `last_over_time`, a failed scrape would restart the wait.
      - alert: RaftReplicasNotCompared
        expr: time() - max by (job) (last_over_time(raft_last_agreement_timestamp_seconds[1h]) >= 0) > 3600
        for: 49h # more than twice compare_every
        labels: { severity: warning }
        annotations:
          summary: No comparison has found the replicas of {{ $labels.job }} equal for two days. Run `raftctl compare`.
          runbook: docs/alerts.md#data

      - alert: RaftDamageFound
        expr: increase(raft_damage_found_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} has found damaged data. Check its disk.
          runbook: docs/alerts.md#data

      # A node repairs most damage by itself. Until the repair is complete, the node would reject its folder at the next
      # start.
      - alert: RaftDamaged
        expr: raft_damaged == 1
        for: 5m # time for the snapshot that repairs the damage
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} has not repaired its damaged data. Keep it running, and see `raftctl status`.
          runbook: docs/alerts.md#data

      # If this alert follows each restart, the data folder is not on the volume, and a restart of all nodes loses
      # everything. The second condition covers a replacement that `increase` misses: before a node's first scrape, or
      # during a long gap. It looks back for a week, because a failed scrape leaves no value at the exact offset.
      - alert: RaftMemberReplaced
        expr: |
          max by (job) (increase(raft_members_replaced_total[1h]) > 0
            or (raft_members_replaced_total > 0
              unless raft_members_replaced_total <= last_over_time(raft_members_replaced_total[1w] offset 1h)))
        labels: { severity: warning }
        annotations:
          summary: A node of {{ $labels.job }} has lost its data folder. Check that the folder is on a lasting volume.
          runbook: docs/alerts.md#nodes-and-the-leader

      # A rolling restart causes up to one change for each voter, and a node also counts the first leader after its start.
      - alert: RaftFrequentElections
        expr: max by (job) (increase(raft_leader_changes_total[15m])) > max by (job) (raft_voters) + 2
        labels: { severity: warning }
        annotations:
          summary: The leader of {{ $labels.job }} changes often. `raftctl status` shows the causes.
          runbook: docs/alerts.md#nodes-and-the-leader

      # Half of the default election_timeout_min. A leader steps down if its disk stalls for the whole timeout.
      - alert: RaftSlowDisk
        expr: histogram_quantile(0.99, rate(raft_write_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} syncs slowly. Use a faster disk, or raise the election timeouts and this rule's threshold.
          runbook: docs/alerts.md#speed-and-clients

      # Half of max_unapplied_bytes, at which the leader refuses proposals.
      - alert: RaftSlowStateMachine
        expr: raft_unapplied_bytes > 32 * 1024 * 1024
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} applies commands too slowly. Reduce the load, or speed up the state machine.
          runbook: docs/alerts.md#speed-and-clients

      # Without the outcomes that the client or the state machine causes.
      - alert: RaftProposalsFail
        expr: |
          sum by (job) (rate(raft_proposals_total{outcome=~"busy|no_leader|failed|unknown"}[5m]))
            / sum by (job) (rate(raft_proposals_total[5m])) > 0.01
        for: 10m # longer than one election stays in the rate
        labels: { severity: critical }
        annotations:
          summary: More than 1% of the proposals to {{ $labels.job }} fail. The label `outcome` says why.
          runbook: docs/alerts.md#speed-and-clients

      - alert: RaftSnapshotFailed
        expr: increase(raft_snapshots_total{event="not_taken"}[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} cannot take a snapshot, so its log grows. Check the free space on its disk.
          runbook: docs/alerts.md#disk-space

      # If the free space falls below raft_snapshot_space_bytes, backups and the replacement of a node fail.
      - alert: RaftLowDiskSpace
        expr: raft_disk_free_bytes < 1.25 * raft_snapshot_space_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} is running out of disk space for snapshots. Free some space, or enlarge its disk.
          runbook: docs/alerts.md#disk-space

      # A cluster has at most 10,000 sessions.
      - alert: RaftManySessions
        expr: max by (job) (raft_sessions) > 8000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is running out of sessions. Close them, or lower session_timeout."
          runbook: docs/alerts.md#speed-and-clients

      - alert: RaftTimerFails
        expr: max by (job) (raft_timer_failing) == 1
        labels: { severity: warning }
        annotations:
          summary: The timer of {{ $labels.job }} does not handle its deadlines. raftctl status names the error.
          runbook: docs/alerts.md#data

      # A port check, which connects and closes, is no refusal.
      - alert: RaftInputRefused
        expr: rate(raft_refused_total[5m]) > 0
        for: 15m # a few refusals are normal while the members change
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} keeps refusing input ({{ $labels.reason }}). Its log names the sender.
          runbook: docs/alerts.md#nodes-and-the-leader

      # Without TLS between the nodes, the first metric is absent. The health warning adds the CA, unless it is about
      # HTTPS. After an expiry, RaftUrgentWarning replaces this alert and RaftHttpCertificateExpires.
      - alert: RaftCertificateExpires
        expr: |
          (raft_tls_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
            or (max without (kind, urgency) (raft_health_warning{kind="CertificateExpires"}) == 1
              unless raft_http_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600))
          unless (raft_tls_certificate_expiry_timestamp_seconds < time()
            and ignoring (kind, urgency) raft_health_warning{kind="CertificateExpired"} == 1)
        for: 5m # after a start, the warning can precede the metric for HTTPS
        labels: { severity: warning }
        annotations:
          summary: The certificate of node {{ $labels.node }} or of its CA is valid for less than 14 days. Renew it.
          runbook: docs/alerts.md#nodes-and-the-leader

      # Health checks answer 503 on purpose: a follower always does so for /leader. A router can have a prefix.
      - alert: RaftHttpErrors
        expr: |
          sum by (job, node) (rate(raft_http_requests_total{route!~".*/livez|.*/readyz|.*/leader|.*/metrics", status=~"5.."}[5m]))
            / sum by (job, node) (rate(raft_http_requests_total{route!~".*/livez|.*/readyz|.*/leader|.*/metrics"}[5m])) > 0.05
        for: 10m # longer than one election stays in the rate
        labels: { severity: critical }
        annotations:
          summary: More than 5% of the HTTP requests to node {{ $labels.node }} fail. The labels `route` and `status` say which.
          runbook: docs/alerts.md#speed-and-clients

      # Other routes, such as /v1/log, wait on purpose. Replace /kv/.* with the routes on which your program writes.
      - alert: RaftHttpSlowCommands
        expr: |
          histogram_quantile(0.99, sum by (job, node, le) (rate(
            raft_http_request_duration_seconds_bucket{method!="GET", route=~"/v1/commands|/v1/batches|/kv/.*"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} answers commands slowly. Check the disks, the network and the state machine.
          runbook: docs/alerts.md#speed-and-clients

      # At the limit, a new connection replaces an idle one. Streams and running requests keep their connections.
      - alert: RaftHttpManyConnections
        expr: raft_http_connections / raft_http_connections_limit > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} is near its limit of HTTP connections. Make the clients' pools smaller, or use more nodes.
          runbook: docs/alerts.md#speed-and-clients

      # Without https, this metric is absent.
      - alert: RaftHttpCertificateExpires
        expr: |
          raft_http_certificate_expiry_timestamp_seconds - time() < 14 * 24 * 3600
          unless (raft_http_certificate_expiry_timestamp_seconds < time()
            and ignoring (kind, urgency) raft_health_warning{kind="CertificateExpired"} == 1)
        labels: { severity: warning }
        annotations:
          summary: The HTTP certificate of node {{ $labels.node }} is valid for less than 14 days. Renew it.
          runbook: docs/alerts.md#nodes-and-the-leader
