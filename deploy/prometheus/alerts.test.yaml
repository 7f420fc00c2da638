# What fires when, and what doesn't: promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
- name: a rule that refuses a fifth of what it is asked, and one that refuses a twentieth
  interval: 1m
  input_series:
  - { series: 'leasehold_decisions_total{domain="api",rule="login",decision="over_limit",source="owner",instance="a"}', values: '0+120x30' }
  - { series: 'leasehold_decisions_total{domain="api",rule="login",decision="allowed",source="lease",instance="a"}', values: '0+480x30' }
  - { series: 'leasehold_decisions_total{domain="api",rule="fair",decision="over_limit",source="owner",instance="a"}', values: '0+30x30' }
  - { series: 'leasehold_decisions_total{domain="api",rule="fair",decision="allowed",source="lease",instance="a"}', values: '0+570x30' }
  alert_rule_test:
  - eval_time: 20m
    alertname: LeaseholdDenials
    exp_alerts:
    - exp_labels: { severity: info, domain: api, rule: login }
      exp_annotations:
        summary: api/login refuses 20%
        description: A client sends more requests than the limit allows, or the limit is too low.

- name: a tenth of the decisions take half a second at one node, and none at another
  interval: 1m
  input_series:
  - { series: 'leasehold_decision_duration_seconds_bucket{instance="slow",le="0.001"}', values: '0+540x30' }
  - { series: 'leasehold_decision_duration_seconds_bucket{instance="slow",le="0.5"}', values: '0+600x30' }
  - { series: 'leasehold_decision_duration_seconds_bucket{instance="slow",le="+Inf"}', values: '0+600x30' }
  - { series: 'leasehold_decision_duration_seconds_bucket{instance="quick",le="0.001"}', values: '0+600x30' }
  - { series: 'leasehold_decision_duration_seconds_bucket{instance="quick",le="+Inf"}', values: '0+600x30' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="LeaseholdSlowDecisions",alertstate="firing",instance="slow"})
    eval_time: 20m
    exp_samples: [{ value: 1 }]
  - expr: count(ALERTS{alertname="LeaseholdSlowDecisions",instance="quick"})
    eval_time: 20m

- name: slow commits, without a leader, on a full disk, with a certificate that ends
  interval: 1m
  input_series:
  - { series: 'leasehold_commit_duration_seconds_bucket{instance="a",le="0.1"}', values: '0+500x30' }
  - { series: 'leasehold_commit_duration_seconds_bucket{instance="a",le="1"}', values: '0+600x30' }
  - { series: 'leasehold_commit_duration_seconds_bucket{instance="a",le="+Inf"}', values: '0+600x30' }
  - { series: 'leasehold_cluster_shards_leaderless{instance="a"}', values: '0x10 3x20' }
  - { series: 'leasehold_data_free_bytes{instance="a"}', values: '10x30' }
  - { series: 'leasehold_data_size_bytes{instance="a"}', values: '100x30' }
  - { series: 'leasehold_cluster_log_full{instance="a"}', values: '1x30' }
  - { series: 'leasehold_cluster_refill_ratio{instance="a"}', values: '0.2x30' }
  - { series: 'leasehold_certificate_expiry_timestamp_seconds{instance="a"}', values: '86400x30' }
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - { labels: '{alertname="LeaseholdSlowCommits"}', value: 1 }
    - { labels: '{alertname="LeaseholdShardsWithoutLeader"}', value: 1 }
    - { labels: '{alertname="LeaseholdDiskSpace"}', value: 1 }
    - { labels: '{alertname="LeaseholdDiskFull"}', value: 1 }
    - { labels: '{alertname="LeaseholdRefillReduced"}', value: 1 }
    - { labels: '{alertname="LeaseholdCertificateExpires"}', value: 1 }
  # An election that is over in a moment is none.
  - expr: count(ALERTS{alertname="LeaseholdShardsWithoutLeader"})
    eval_time: 9m

- name: a fallback, a disconnected sidecar, tokens that expire
  interval: 1m
  input_series:
  - { series: 'leasehold_degraded_total{domain="api",rule="login",mode="deny",instance="a"}', values: '0x5 0+60x30' }
  - { series: 'leasehold_upstream_connected{instance="edge"}', values: '1x5 0x30' }
  - { series: 'leasehold_lease_granted_units_total{instance="a",shard="0"}', values: '0+1000x60' }
  - { series: 'leasehold_lease_ended_units_total{instance="a",shard="0",state="lapsed"}', values: '0+100x60' }
  - { series: 'leasehold_lease_ended_units_total{instance="a",shard="0",state="spent"}', values: '0+900x60' }
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 30m
    exp_samples:
    - { labels: '{alertname="LeaseholdFallbackActive"}', value: 1 }
    - { labels: '{alertname="LeaseholdEdgeCutOff"}', value: 1 }
    - { labels: '{alertname="LeaseholdStranded"}', value: 1 }

- name: a partition, a full table of request ids, a file that stays broken, and leader changes with few and many shards
  interval: 1m
  input_series:
  - { series: 'leasehold_cluster_members_unreachable{instance="a"}', values: '3x30' }
  - { series: 'leasehold_rejected_requests_total{instance="a"}', values: '0+60x30' }
  - { series: 'leasehold_rules_errors{instance="a"}', values: '1x30' }
  - { series: 'leasehold_upstream_rules_refused_total{instance="edge"}', values: '0+1x30' }
  - { series: 'leasehold_cluster_leader_changes_total{instance="a"}', values: '0+8x30' }
  - { series: 'leasehold_cluster_replicas{instance="a"}', values: '16x30' }
  - { series: 'leasehold_cluster_leader_changes_total{instance="b"}', values: '0+8x30' }
  - { series: 'leasehold_cluster_replicas{instance="b"}', values: '64x30' }
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 25m
    exp_samples:
    - { labels: '{alertname="LeaseholdMembersUnreachable"}', value: 1 }
    - { labels: '{alertname="LeaseholdRejections"}', value: 1 }
    - { labels: '{alertname="LeaseholdRulesRefused"}', value: 2 }
    - { labels: '{alertname="LeaseholdLeadersMove"}', value: 1 }

- name: lasting loss of redundancy, and one failover
  interval: 1m
  input_series:
  - { series: 'leasehold_cluster_shards_misplaced{instance="a"}', values: '16x30' }
  - { series: 'leasehold_cluster_alarm{instance="a",kind="lagging"}', values: '1x30' }
  - { series: 'leasehold_degraded_total{domain="api",rule="login",mode="deny",instance="a"}', values: '0x15 40x15' }
  promql_expr_test:
  - expr: count by (alertname) (ALERTS{alertstate="firing"})
    eval_time: 19m
    exp_samples:
    - { labels: '{alertname="LeaseholdShardsMisplaced"}', value: 1 }
    - { labels: '{alertname="LeaseholdLagging"}', value: 1 }

- name: a rule file that was fixed, and a shard that returns to its former leader
  interval: 1m
  input_series:
  - { series: 'leasehold_rules_errors{instance="a"}', values: '0x20 1x3 0x20' }
  - { series: 'leasehold_rules_reloads_total{instance="a",result="refused"}', values: '0x20 1x24' }
  - { series: 'leasehold_lease_granted_units_total{instance="a",shard="0"}', values: '0+1000x9 stale _ _ 13000+1000x30' }
  - { series: 'leasehold_lease_granted_units_total{instance="b",shard="0"}', values: '_x10 10000+1000x2 stale' }
  - { series: 'leasehold_lease_ended_units_total{instance="a",shard="0",state="lapsed"}', values: '0+40x9 stale _ _ 600+40x30' }
  - { series: 'leasehold_lease_ended_units_total{instance="b",shard="0",state="lapsed"}', values: '_x10 360 560 560 stale' }
  promql_expr_test:
  - expr: count(ALERTS{alertname="LeaseholdStranded"})
    eval_time: 20m
    exp_samples: []
  - expr: count(ALERTS{alertname="LeaseholdRulesRefused"})
    eval_time: 27m
    exp_samples: []

- name: a healthy cluster
  interval: 1m
  input_series:
  - { series: 'up{job="leasehold-nodes",instance="a"}', values: '1x60' }
  - { series: 'up{job="other",instance="b"}', values: '0x60' }
  - { series: 'leasehold_cluster_member{instance="a"}', values: '1x60' }
  - { series: 'leasehold_cluster_shards_leaderless{instance="a"}', values: '0x60' }
  - { series: 'leasehold_cluster_leader_changes_total{instance="a"}', values: '0x20 16x40' }
  - { series: 'leasehold_degraded_total{domain="api",rule="login",mode="deny",instance="a"}', values: '0x60' }
  - { series: 'leasehold_lease_violations_total{instance="a",shard="0"}', values: '0x60' }
  - { series: 'leasehold_certificate_expiry_timestamp_seconds{instance="a"}', values: '31536000x60' }
  promql_expr_test:
  - expr: count(ALERTS)
    eval_time: 50m
