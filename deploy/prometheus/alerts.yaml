# Alerts for nodes and sidecars. What to do for each: deploy/README.md, by the alert's name. Every metric: deploy/metrics.md.
groups:
- name: leasehold-availability
  rules:
  - alert: LeaseholdDown
    expr: up{job=~"leasehold.*"} == 0
    for: 1m
    labels: { severity: critical }
    annotations:
      summary: "{{ $labels.instance }} can't be scraped"
      description: Its metrics endpoint has not answered for a minute. A cluster of three tolerates one node down, but not two.
  - alert: LeaseholdShardsWithoutLeader
    expr: max by (instance) (leasehold_cluster_shards_leaderless) > 0
    for: 30s
    labels: { severity: critical }
    annotations:
      summary: "{{ $labels.instance }} knows no leader of {{ $value }} shards"
      description: Counters of these shards are unavailable. An election takes less than a second; this has lasted for thirty.
  - alert: LeaseholdMembersUnreachable
    expr: leasehold_cluster_members_unreachable > 0
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} does not hear from {{ $value }} nodes"
      description: They are down, or the network is partitioned. Regions that are cut off can each admit a whole eventual limit.
  - alert: LeaseholdShardsMisplaced
    expr: max(leasehold_cluster_shards_misplaced) > 0
    for: 15m
    labels: { severity: warning }
    annotations:
      summary: "{{ $value }} shards have a replica on a dead node, or outside their home region"
      description: There are too few nodes for them. The next failure can stop them, or make their commits cross regions.
  - alert: LeaseholdLagging
    expr: leasehold_cluster_alarm{kind="lagging"} == 1
    for: 15m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} reports a replica that does not catch up"
      description: That replica does not count towards a quorum, and a rollout that waits for it has stopped.
  - alert: LeaseholdRejections
    expr: rate(leasehold_rejected_requests_total[2m]) > 0 or rate(leasehold_rejected_connections_total[2m]) > 0
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} rejects requests or connections without a decision"
      description: It is at a bound, or owners are unreachable. A proxy may let those requests pass.
  - alert: LeaseholdNotMember
    expr: leasehold_cluster_member == 0
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} has not joined its cluster"
      description: Its log and /readyz name the peers that it waits for.
  - alert: LeaseholdLeadersMove
    expr: |
      sum by (instance) (increase(leasehold_cluster_leader_changes_total[15m]))
        > 4 * sum by (instance) (clamp_min(leasehold_cluster_replicas, 15))
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} saw leaders change {{ $value | humanize }} times in 15 minutes"
      description: Leaders move when a node stops or is drained; a few for each shard are usual then, and none otherwise.
  - alert: LeaseholdFallbackActive
    expr: sum by (domain, rule, mode) (rate(leasehold_degraded_total[2m])) > 0
    for: 3m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.domain }}/{{ $labels.rule }} is decided without its counter ({{ $labels.mode }})"
      description: Counter owners are unavailable or too slow, so the rule's on_unavailable decides.
  - alert: LeaseholdEdgeCutOff
    expr: leasehold_upstream_connected == 0
    for: 1m
    labels: { severity: warning }
    annotations:
      summary: "the sidecar {{ $labels.instance }} reaches no node"
      description: Its leases run out after five seconds; then each rule's on_unavailable decides.

- name: leasehold-latency
  rules:
  - alert: LeaseholdSlowDecisions
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(leasehold_decision_duration_seconds_bucket[5m]))) > 0.1
    for: 10m
    labels: { severity: warning }
    annotations:
      summary: "p99 decision latency at {{ $labels.instance }} is {{ $value | humanizeDuration }}"
      description: From a checked request to its answer. Envoy waits for 20 ms by its default, and for 100 ms in the examples.
  - alert: LeaseholdSlowCommits
    expr: histogram_quantile(0.99, sum by (instance, le) (rate(leasehold_commit_duration_seconds_bucket[5m]))) > 0.25
    for: 10m
    labels: { severity: warning }
    annotations:
      summary: "p99 commit latency at {{ $labels.instance }} is {{ $value | humanizeDuration }}"
      description: From an entry's proposal until a majority has it on disk. It is the disk or the network between nodes.

- name: leasehold-limits
  rules:
  - alert: LeaseholdDenials
    expr: |
      sum by (domain, rule) (rate(leasehold_decisions_total{decision="over_limit"}[5m]))
        / sum by (domain, rule) (rate(leasehold_decisions_total[5m])) > 0.1
      and sum by (domain, rule) (rate(leasehold_decisions_total[5m])) > 1
    for: 10m
    labels: { severity: info }
    annotations:
      summary: "{{ $labels.domain }}/{{ $labels.rule }} refuses {{ $value | humanizePercentage }}"
      description: A client sends more requests than the limit allows, or the limit is too low.
  - alert: LeaseholdUnknownDomain
    expr: sum by (instance) (rate(leasehold_unmatched_requests_total{reason="no_such_domain"}[5m])) > 0
    for: 10m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} receives requests for a domain without rules, and allows them all"
      description: A domain is spelled wrongly by a caller, or its rules were never applied.
  - alert: LeaseholdRulesRefused
    expr: leasehold_rules_errors > 0 or increase(leasehold_upstream_rules_refused_total[10m]) > 0
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} refused a rule set; the old one stays in force"
      description: "`leasehold rules status` names the file, the line and the reason."
  - alert: LeaseholdStranded
    expr: |
      sum(rate(max by (job, shard) (leasehold_lease_ended_units_total{state="lapsed"})[15m:1m]))
        / sum(rate(max by (job, shard) (leasehold_lease_granted_units_total)[15m:1m])) > 0.05
    for: 15m
    labels: { severity: warning }
    annotations:
      summary: "{{ $value | humanizePercentage }} of leased tokens expire unreported"
      description: Sidecars exit without returning their tokens, or can't reach their nodes. Limits deny earlier than necessary.
  - alert: LeaseholdLeaseViolations
    expr: sum(increase(leasehold_lease_violations_total[1h])) > 0
    labels: { severity: critical }
    annotations:
      summary: leased tokens are unaccounted for
      description: A bug. Keep the logs and a debug bundle, and report it.

- name: leasehold-resources
  rules:
  - alert: LeaseholdDiskSpace
    expr: leasehold_data_free_bytes / leasehold_data_size_bytes < 0.15
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
      description: A full disk takes the node out of service until there is room.
  - alert: LeaseholdDiskFull
    expr: leasehold_cluster_log_full == 1
    labels: { severity: critical }
    annotations:
      summary: "{{ $labels.instance }} has no room for its log and is out of service"
      description: It transfers leadership, and recovers by itself once there is room.
  - alert: LeaseholdAlarm
    expr: leasehold_cluster_alarm{kind!="lagging"} == 1
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} has raised the alarm {{ $labels.kind }}"
      description: Run leasehold health for the affected node and the fix.
  - alert: LeaseholdRefillReduced
    expr: leasehold_cluster_refill_ratio < 1
    for: 1m
    labels: { severity: critical }
    annotations:
      summary: "{{ $labels.instance }} refills global buckets at {{ $value | humanizePercentage }} of its region's share"
      description: It reaches no leader of the control group. Callers near their limit are refused.
  - alert: LeaseholdCertificateExpires
    expr: leasehold_certificate_expiry_timestamp_seconds - time() < 7 * 86400
    labels: { severity: warning }
    annotations:
      summary: "a certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
      description: Peers and clients reject an expired certificate. A renewed one is reloaded without a restart.
  - alert: LeaseholdDescriptors
    expr: process_open_fds{job=~"leasehold.*"} / process_max_fds{job=~"leasehold.*"} > 0.8
    for: 5m
    labels: { severity: warning }
    annotations:
      summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its file descriptors open"
      description: Without one left, new connections wait. LimitNOFILE is 65536 in the units here.
  - alert: LeaseholdTracesLost
    expr: rate(leasehold_trace_failed_spans_total[5m]) > 0
    for: 10m
    labels: { severity: info }
    annotations:
      summary: "the collector does not take the traces of {{ $labels.instance }}"
      description: Requests are decided as always; only their spans are lost.
