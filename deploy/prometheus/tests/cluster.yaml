# promtool test rules cluster.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'LeaderlessPartitions: one node sees partitions without a leader for a minute'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_leaderless_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 0 4x10 0x10'
      - series: 'quipu_cluster_leaderless_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0x30'
    alert_rule_test:
      - alertname: LeaderlessPartitions
        eval_time: 2m
        exp_alerts: []
      - alertname: LeaderlessPartitions
        eval_time: 4m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: '4 partitions have no leader'
              description: '4 partitions have had no leader for a minute and cannot be written or read.'
              runbook_url: https://quipu.example/docs/runbooks/LeaderlessPartitions.md
      - alertname: LeaderlessPartitions
        eval_time: 14m
        exp_alerts: []

  - name: 'LeaderlessPartitions: an election of a few seconds'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_leaderless_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 0 4 0x10'
    alert_rule_test:
      - alertname: LeaderlessPartitions
        eval_time: 2m
        exp_alerts: []
      - alertname: LeaderlessPartitions
        eval_time: 3m
        exp_alerts: []

  - name: 'UnderReplicated: a replica is away for five minutes'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 9x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0 9x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0 9x20'
    alert_rule_test:
      - alertname: UnderReplicated
        eval_time: 4m
        exp_alerts: []
      - alertname: UnderReplicated
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: '9 partitions are under-replicated'
              description: '9 partitions have a replica that has not responded for five minutes. They are still available, but may not survive another failure.'
              runbook_url: https://quipu.example/docs/runbooks/UnderReplicated.md

  - name: 'UnderReplicated: a node that restarts in two minutes'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 9 9 0x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0 9 9 0x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0 9 9 0x20'
    alert_rule_test:
      - alertname: UnderReplicated
        eval_time: 2m
        exp_alerts: []
      - alertname: UnderReplicated
        eval_time: 8m
        exp_alerts: []

  - name: 'FollowerBehind: a connected follower does not catch up'
    interval: 1m
    input_series:
      # The leader changes after twenty minutes.
      - series: 'quipu_raft_follower_lag_entries{cluster="a",job="quipu",instance="quipu-1",peer="3"}'
        values: '0 5000x19 0x40'
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x60'
      - series: 'quipu_raft_follower_lag_entries{cluster="a",job="quipu",instance="quipu-2",peer="3"}'
        values: '0x20 5000x29 0x10'
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-2",peer="3"}'
        values: '1x60'
      # The snapshot has stalled.
      - series: 'quipu_raft_follower_lag_entries{cluster="b",job="quipu",instance="quipu-1",peer="3"}'
        values: '0 5000x49 0x10'
      - series: 'quipu_peer_connected{cluster="b",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x60'
      - series: 'quipu_shard_snapshot_records_missing{cluster="b",job="quipu",instance="quipu-3",shard="1"}'
        values: '0 900x49 0x10'
      - series: 'quipu_shard_snapshots_installed_total{cluster="b",job="quipu",instance="quipu-3",shard="1"}'
        values: '0x60'
      # The follower needs a snapshot every four minutes.
      - series: 'quipu_raft_follower_lag_entries{cluster="c",job="quipu",instance="quipu-1",peer="3"}'
        values: '0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0+3000x3 0x10'
      - series: 'quipu_peer_connected{cluster="c",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x60'
      - series: 'quipu_shard_snapshot_records_missing{cluster="c",job="quipu",instance="quipu-3",shard="1"}'
        values: '0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x2 900 0x10'
      - series: 'quipu_shard_snapshots_installed_total{cluster="c",job="quipu",instance="quipu-3",shard="1"}'
        values: '0x3 1x3 2x3 3x3 4x3 5x3 6x3 7x3 8x3 9x3 10x3 11x3 12x3 13x10'
    alert_rule_test:
      - alertname: FollowerBehind
        eval_time: 30m
        exp_alerts: []
      - alertname: FollowerBehind
        eval_time: 50m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              peer: '3'
            exp_annotations:
              summary: 'Node 3 is 5k entries behind a leader'
              description: 'For thirty minutes, node 3 has been more than 1000 Raft entries behind in a shard, and is not catching up. That shard may not survive another failure.'
              runbook_url: https://quipu.example/docs/runbooks/FollowerBehind.md
          - exp_labels:
              component: quipu
              severity: warning
              cluster: b
              peer: '3'
            exp_annotations:
              summary: 'Node 3 is 5k entries behind a leader'
              description: 'For thirty minutes, node 3 has been more than 1000 Raft entries behind in a shard, and is not catching up. That shard may not survive another failure.'
              runbook_url: https://quipu.example/docs/runbooks/FollowerBehind.md
          - exp_labels:
              component: quipu
              severity: warning
              cluster: c
              peer: '3'
            exp_annotations:
              summary: 'Node 3 is 3k entries behind a leader'
              description: 'For thirty minutes, node 3 has been more than 1000 Raft entries behind in a shard, and is not catching up. That shard may not survive another failure.'
              runbook_url: https://quipu.example/docs/runbooks/FollowerBehind.md
      - alertname: FollowerBehind
        eval_time: 60m
        exp_alerts: []

  - name: 'FollowerBehind: a follower that is busy, catching up or down'
    interval: 1m
    input_series:
      # A busy cluster with bursts.
      - series: 'quipu_raft_follower_lag_entries{cluster="a",job="quipu",instance="quipu-1",peer="3"}'
        values: '300x9 20000 300x8 20000 300x8 20000 300x8 20000 300x9'
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x50'
      # A new replica catches up from the log.
      - series: 'quipu_raft_follower_lag_entries{cluster="b",job="quipu",instance="quipu-1",peer="3"}'
        values: '100000-1500x50'
      - series: 'quipu_peer_connected{cluster="b",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x50'
      # A new replica receives a long snapshot.
      - series: 'quipu_raft_follower_lag_entries{cluster="c",job="quipu",instance="quipu-1",peer="3"}'
        values: '100000+1000x50'
      - series: 'quipu_peer_connected{cluster="c",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x50'
      - series: 'quipu_shard_snapshot_records_missing{cluster="c",job="quipu",instance="quipu-3",shard="1"}'
        values: '900000-1000x50'
      - series: 'quipu_shard_snapshots_installed_total{cluster="c",job="quipu",instance="quipu-3",shard="1"}'
        values: '0x50'
      # The node is down.
      - series: 'quipu_raft_follower_lag_entries{cluster="d",job="quipu",instance="quipu-1",peer="3"}'
        values: '0+1000x50'
      - series: 'quipu_peer_connected{cluster="d",job="quipu",instance="quipu-1",peer="3"}'
        values: '0x50'
    alert_rule_test:
      - alertname: FollowerBehind
        eval_time: 30m
        exp_alerts: []
      - alertname: FollowerBehind
        eval_time: 50m
        exp_alerts: []

  - name: 'AtRisk: the next failure stops partitions'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 9x20'
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0 9x20'
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0 9x20'
    alert_rule_test:
      - alertname: AtRisk
        eval_time: 2m
        exp_alerts: []
      - alertname: AtRisk
        eval_time: 4m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: '9 partitions would not survive another failure'
              description: '9 partitions have had only the minimum number of live replicas for a quorum for two minutes. If one more node fails, they cannot be written or read.'
              runbook_url: https://quipu.example/docs/runbooks/AtRisk.md

  - name: 'AtRisk: one of five replicas is away: nothing is at risk'
    interval: 1m
    input_series:
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '9x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '9x20'
      - series: 'quipu_cluster_under_replicated_partitions{cluster="a",job="quipu",instance="quipu-3"}'
        values: '9x20'
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x20'
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0x20'
      - series: 'quipu_cluster_at_risk_partitions{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0x20'
    alert_rule_test:
      - alertname: AtRisk
        eval_time: 10m
        exp_alerts: []

  - name: 'NoController: no node leads the metadata group'
    interval: 1m
    input_series:
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x10'
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0x10'
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0x10'
    alert_rule_test:
      - alertname: NoController
        eval_time: 0m
        exp_alerts: []
      - alertname: NoController
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: '0 nodes lead the metadata group; expected one'
              description: 'For a minute, the number of nodes that report leading the metadata group has not been one. Without a controller, topics, nodes and replica placement cannot be changed. Produce and fetch requests still work.'
              runbook_url: https://quipu.example/docs/runbooks/NoController.md

  - name: 'NoController: the controller is not scraped, and is then lost'
    interval: 1m
    input_series:
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x20'
      - series: 'quipu_controller_node{cluster="a",job="quipu",instance="quipu-1"}'
        values: '5x10 0x10'
    alert_rule_test:
      - alertname: NoController
        eval_time: 8m
        exp_alerts: []
      - alertname: NoController
        eval_time: 15m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: '0 nodes lead the metadata group; expected one'
              description: 'For a minute, the number of nodes that report leading the metadata group has not been one. Without a controller, topics, nodes and replica placement cannot be changed. Produce and fetch requests still work.'
              runbook_url: https://quipu.example/docs/runbooks/NoController.md

  - name: 'NoController: two nodes say that they lead it'
    interval: 1m
    input_series:
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-1"}'
        values: '1x10'
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-2"}'
        values: '1x10'
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0x10'
    alert_rule_test:
      - alertname: NoController
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: '2 nodes lead the metadata group; expected one'
              description: 'For a minute, the number of nodes that report leading the metadata group has not been one. Without a controller, topics, nodes and replica placement cannot be changed. Produce and fetch requests still work.'
              runbook_url: https://quipu.example/docs/runbooks/NoController.md

  - name: 'NoController: one node leads it; a hand-over takes less than a minute'
    interval: 1m
    input_series:
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-1"}'
        values: '1 1 0x10'
      - series: 'quipu_controller_is_leader{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0 0 0 1x10'
    alert_rule_test:
      - alertname: NoController
        eval_time: 2m
        exp_alerts: []
      - alertname: NoController
        eval_time: 3m
        exp_alerts: []
      - alertname: NoController
        eval_time: 8m
        exp_alerts: []

  - name: 'NodeDown: one of three nodes is down'
    interval: 1m
    input_series:
      - series: 'up{cluster="a",job="quipu",instance="quipu-1"}'
        values: '1x10'
      - series: 'up{cluster="a",job="quipu",instance="quipu-2"}'
        values: '1 0x10'
    alert_rule_test:
      - alertname: NodeDown
        eval_time: 2m
        exp_alerts: []
      - alertname: NodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              instance: quipu-2
              job: quipu
            exp_annotations:
              summary: 'Node quipu-2 is down'
              description: 'Prometheus has not reached the metrics of node quipu-2 for two minutes.'
              runbook_url: https://quipu.example/docs/runbooks/NodeDown.md

  - name: 'NodeDown: the job has no targets at all'
    interval: 1m
    input_series:
      - series: 'up{job="services",instance="s-1"}'
        values: '1x10'
    alert_rule_test:
      - alertname: NodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              job: quipu
            exp_annotations:
              summary: 'No node is scraped'
              description: 'Prometheus has not reached the metrics of any node: the job quipu has no targets for two minutes.'
              runbook_url: https://quipu.example/docs/runbooks/NodeDown.md

  - name: 'NodeDown: a scrape that was missed; a service that is down'
    interval: 1m
    input_series:
      - series: 'up{cluster="a",job="quipu",instance="quipu-1"}'
        values: '1 0 1x10'
      - series: 'up{job="services",instance="s-1"}'
        values: '0x10'
    alert_rule_test:
      - alertname: NodeDown
        eval_time: 1m
        exp_alerts: []
      - alertname: NodeDown
        eval_time: 6m
        exp_alerts: []

  - name: 'CrashLoop: three starts in half an hour'
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100x5 400x5 700x5 1000x40'
    alert_rule_test:
      - alertname: CrashLoop
        eval_time: 9m
        exp_alerts: []
      - alertname: CrashLoop
        eval_time: 20m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
            exp_annotations:
              summary: 'Node quipu-1 is restarting repeatedly'
              description: 'Node quipu-1 started 3 times in the last thirty minutes.'
              runbook_url: https://quipu.example/docs/runbooks/CrashLoop.md
      - alertname: CrashLoop
        eval_time: 50m
        exp_alerts: []

  - name: 'CrashLoop: a restart, and a restart long after; another job that restarts'
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100x5 400x40 3000x10'
      - series: 'process_start_time_seconds{job="services",instance="s-1"}'
        values: '0+60x50'
    alert_rule_test:
      - alertname: CrashLoop
        eval_time: 20m
        exp_alerts: []
      - alertname: CrashLoop
        eval_time: 50m
        exp_alerts: []

  - name: 'PeerDisconnected: no connection for five minutes'
    interval: 1m
    input_series:
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-1",peer="2"}'
        values: '1 0x20'
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-1",peer="3"}'
        values: '1x20'
    alert_rule_test:
      - alertname: PeerDisconnected
        eval_time: 3m
        exp_alerts: []
      - alertname: PeerDisconnected
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
              peer: '2'
            exp_annotations:
              summary: 'Node quipu-1 has no connection to node 2'
              description: 'Node quipu-1 has had no connection to its peer 2 for five minutes. If both are up, check the network between them.'
              runbook_url: https://quipu.example/docs/runbooks/PeerDisconnected.md

  - name: 'PeerDisconnected: a connection that comes back'
    interval: 1m
    input_series:
      - series: 'quipu_peer_connected{cluster="a",job="quipu",instance="quipu-1",peer="2"}'
        values: '1 0 0 0 1x20'
    alert_rule_test:
      - alertname: PeerDisconnected
        eval_time: 3m
        exp_alerts: []
      - alertname: PeerDisconnected
        eval_time: 8m
        exp_alerts: []

  - name: 'LeadershipChurn: every replica sees a new leader each minute'
    interval: 1m
    input_series:
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-1",shard="1"}'
        values: '0+1x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-1",shard="2"}'
        values: '0+1x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-2",shard="1"}'
        values: '0+1x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-2",shard="2"}'
        values: '0+1x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-3",shard="1"}'
        values: '0+1x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-3",shard="2"}'
        values: '0+1x60'
    alert_rule_test:
      - alertname: LeadershipChurn
        eval_time: 10m
        exp_alerts: []
      - alertname: LeadershipChurn
        eval_time: 25m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: 'Leaders are changing frequently'
              description: 'Replicas saw 60 leader changes in ten minutes, and the rate has been above three per replica for ten minutes. Each change briefly blocks the partitions of its shard.'
              runbook_url: https://quipu.example/docs/runbooks/LeadershipChurn.md

  - name: 'LeadershipChurn: a node restarts: two changes'
    interval: 1m
    input_series:
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-1",shard="1"}'
        values: '1x10 2x3 3x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-1",shard="2"}'
        values: '1x10 2x3 3x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-2",shard="1"}'
        values: '1x10 2x3 3x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-2",shard="2"}'
        values: '1x10 2x3 3x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-3",shard="1"}'
        values: '1x10 2x3 3x60'
      - series: 'quipu_raft_leadership_changes_total{cluster="a",job="quipu",instance="quipu-3",shard="2"}'
        values: '1x10 2x3 3x60'
    alert_rule_test:
      - alertname: LeadershipChurn
        eval_time: 14m
        exp_alerts: []
      - alertname: LeadershipChurn
        eval_time: 25m
        exp_alerts: []

  - name: 'RequestErrors: two of a hundred produce requests fail through the cluster''s fault'
    interval: 1m
    input_series:
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="OK"}'
        values: '0+98x20'
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="STORAGE_FULL"}'
        values: '0+1x20'
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="DEADLINE_EXCEEDED"}'
        values: '0+1x20'
    alert_rule_test:
      - alertname: RequestErrors
        eval_time: 4m
        exp_alerts: []
      - alertname: RequestErrors
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              api: produce
              cluster: a
            exp_annotations:
              summary: '2% of produce requests fail with server-side errors'
              description: 'More than 1 % of produce requests have failed with a server-side error for five minutes. Redirects to the leader are not counted.'
              runbook_url: https://quipu.example/docs/runbooks/RequestErrors.md

  - name: 'RequestErrors: errors of senders, and requests that reach the wrong node, do not count'
    interval: 1m
    input_series:
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="OK"}'
        values: '0+50x20'
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="NOT_LEADER"}'
        values: '0+30x20'
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="CORRUPT_BATCH"}'
        values: '0+10x20'
      - series: 'quipu_requests_total{cluster="a",job="quipu",instance="quipu-1",api="produce",error="INTERNAL"}'
        values: '0x20'
    alert_rule_test:
      - alertname: RequestErrors
        eval_time: 15m
        exp_alerts: []

  - name: 'RequestPanics: a defect'
    interval: 1m
    input_series:
      - series: 'quipu_request_panics_total{cluster="a",job="quipu",instance="quipu-1",api="produce"}'
        values: '0x5 1x40'
    alert_rule_test:
      - alertname: RequestPanics
        eval_time: 5m
        exp_alerts: []
      - alertname: RequestPanics
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              api: produce
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'A produce request caused a panic on node quipu-1'
              description: 'On node quipu-1, 1 produce request(s) failed in the last fifteen minutes because of a bug in the server. The log shows the location.'
              runbook_url: https://quipu.example/docs/runbooks/RequestPanics.md
      - alertname: RequestPanics
        eval_time: 25m
        exp_alerts: []

  - name: 'RequestPanics: none'
    interval: 1m
    input_series:
      - series: 'quipu_request_panics_total{cluster="a",job="quipu",instance="quipu-1",api="produce"}'
        values: '0x40'
    alert_rule_test:
      - alertname: RequestPanics
        eval_time: 30m
        exp_alerts: []

  - name: 'ConnectionsRefused: a port is full for ten minutes'
    interval: 1m
    input_series:
      - series: 'quipu_connections_refused_total{cluster="a",job="quipu",instance="quipu-1",listener="client",reason="port-full"}'
        values: '0+60x10 600x30'
    alert_rule_test:
      - alertname: ConnectionsRefused
        eval_time: 4m
        exp_alerts: []
      - alertname: ConnectionsRefused
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              listener: client
            exp_annotations:
              summary: 'Node quipu-1 is at the connection limit of its client port'
              description: 'Node quipu-1 has closed 300 connections to its client port in the last five minutes because the port or a client address was at its connection limit.'
              runbook_url: https://quipu.example/docs/runbooks/ConnectionsRefused.md
      - alertname: ConnectionsRefused
        eval_time: 20m
        exp_alerts: []

  - name: 'ConnectionsRefused: probes that say nothing'
    interval: 1m
    input_series:
      - series: 'quipu_connections_refused_total{cluster="a",job="quipu",instance="quipu-1",listener="client",reason="no-request"}'
        values: '0+60x30'
    alert_rule_test:
      - alertname: ConnectionsRefused
        eval_time: 20m
        exp_alerts: []

  - name: 'ClientsNotReading: a service connects again and again and never reads'
    interval: 1m
    input_series:
      - series: 'quipu_connections_refused_total{cluster="a",job="quipu",instance="quipu-1",listener="client",reason="not-taken"}'
        values: '0+2x15 30x30'
    alert_rule_test:
      - alertname: ClientsNotReading
        eval_time: 4m
        exp_alerts: []
      - alertname: ClientsNotReading
        eval_time: 12m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              listener: client
            exp_annotations:
              summary: 'Clients of node quipu-1 do not read its responses'
              description: 'Node quipu-1 has closed 10 connections to its client port in the last five minutes because their clients had read nothing of a response for 30 s.'
              runbook_url: https://quipu.example/docs/runbooks/ClientsNotReading.md
      - alertname: ClientsNotReading
        eval_time: 30m
        exp_alerts: []

  - name: 'ClientsNotReading: one laptop that fell asleep'
    interval: 1m
    input_series:
      - series: 'quipu_connections_refused_total{cluster="a",job="quipu",instance="quipu-1",listener="client",reason="not-taken"}'
        values: '0 0 1x30'
    alert_rule_test:
      - alertname: ClientsNotReading
        eval_time: 10m
        exp_alerts: []

  - name: 'MemoryFull: 95 % of the memory for requests is in use'
    interval: 1m
    input_series:
      - series: 'quipu_memory_permits_used_ratio{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0.95x20'
    alert_rule_test:
      - alertname: MemoryFull
        eval_time: 4m
        exp_alerts: []
      - alertname: MemoryFull
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
            exp_annotations:
              summary: 'Node quipu-1 has no memory left for requests'
              description: '95% of limits.request-memory on node quipu-1 has been in use for five minutes. At the limit, the node stops reading from connections.'
              runbook_url: https://quipu.example/docs/runbooks/MemoryFull.md

  - name: 'MemoryFull: half of it is'
    interval: 1m
    input_series:
      - series: 'quipu_memory_permits_used_ratio{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0.5x20'
    alert_rule_test:
      - alertname: MemoryFull
        eval_time: 20m
        exp_alerts: []

  - name: 'ClockSkew: one clock is five seconds behind'
    interval: 1m
    input_series:
      - series: 'quipu_clock_offset_seconds{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0.2x20'
      - series: 'quipu_clock_offset_seconds{cluster="a",job="quipu",instance="quipu-2"}'
        values: '-5x20'
    alert_rule_test:
      - alertname: ClockSkew
        eval_time: 5m
        exp_alerts: []
      - alertname: ClockSkew
        eval_time: 15m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              job: quipu
              instance: quipu-2
            exp_annotations:
              summary: 'The clock of node quipu-2 is off by 5s'
              description: 'For ten minutes, the clock of node quipu-2 has differed from the clocks of the other nodes by more than a second.'
              runbook_url: https://quipu.example/docs/runbooks/ClockSkew.md

  - name: 'VersionSkew: two releases for two hours'
    interval: 1m
    input_series:
      - series: 'quipu_build_info{cluster="a",job="quipu",instance="quipu-1",version="0.1.0"}'
        values: '1x200'
      - series: 'quipu_build_info{cluster="a",job="quipu",instance="quipu-2",version="0.2.0"}'
        values: '1x200'
    alert_rule_test:
      - alertname: VersionSkew
        eval_time: 100m
        exp_alerts: []
      - alertname: VersionSkew
        eval_time: 125m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: 'Nodes run 2 releases'
              description: 'The nodes have been running 2 different releases for two hours. An upgrade was not completed.'
              runbook_url: https://quipu.example/docs/runbooks/VersionSkew.md

  - name: 'VersionSkew: one release'
    interval: 1m
    input_series:
      - series: 'quipu_build_info{cluster="a",job="quipu",instance="quipu-1",version="0.1.0"}'
        values: '1x200'
      - series: 'quipu_build_info{cluster="a",job="quipu",instance="quipu-2",version="0.1.0"}'
        values: '1x200'
    alert_rule_test:
      - alertname: VersionSkew
        eval_time: 150m
        exp_alerts: []
