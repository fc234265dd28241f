# Alerts for Quipu. Load this file with `rule_files`; deploy/prometheus/prometheus.yml is an example.
#
# - Every alert has a runbook in docs/runbooks/. In `runbook_url`, replace https://quipu.example with
#   the address at which you publish that directory.
# - severity: critical = page the on-call engineer; warning = investigate today; info = no action.
# - Every alert has the label component: quipu, for routing.
# - The job that scrapes the nodes must be named quipu. Services can use any job name.
# - Rules, sinks and relays are in the job quipu-components. Their label `workload` names the processes
#   that replace each other.
# - An inventory declares what should exist. The chart renders it; deploy/prometheus/inventory.yml is an example.
# - The scrape configuration can set a `cluster` label. Without it, all nodes form one cluster.
# - Every rule keeps the label `cluster`, by which the chart limits the rule to its release.
# - A recording rule is in the same group as the alerts that use it, so that it is evaluated first.
# - Cluster-wide values, which every node reports, are aggregated with max, not sum.
#
# `deploy/prometheus/tests/run.py` tests this file against a live cluster.

groups:
  # The other alerts end when their series disappear. These report that.
  - name: quipu.targets
    rules:
      # A component that is not in the inventory is wanted for as long as it has targets.
      - record: workload:quipu_targets:wanted
        expr: |-
          max by (cluster, job, workload) (workload:quipu_targets:expected)
          or
          count by (cluster, job, workload) (up{job="quipu-components"})

      - record: workload:quipu_targets:up
        expr: |-
          (sum by (cluster, job, workload) (up{workload!=""}) or sum by (cluster, job) (up{job="quipu"}))
            and workload:quipu_targets:wanted
          or
          0 * workload:quipu_targets:wanted

      - alert: NodesMissing
        expr: workload:quipu_targets:wanted{job="quipu"} - workload:quipu_targets:up > 0
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: '{{ $value }} node(s) are missing'
          description: 'For five minutes, Prometheus has scraped fewer nodes than the inventory declares.'
          runbook_url: https://quipu.example/docs/runbooks/NodesMissing.md

      - alert: ComponentDown
        expr: workload:quipu_targets:wanted{job!="quipu"} > 0 and workload:quipu_targets:up == 0
        for: 2m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'No process of {{ $labels.workload }} is running'
          description: 'Prometheus has reached no process of {{ $labels.workload }} for two minutes.'
          runbook_url: https://quipu.example/docs/runbooks/ComponentDown.md

      # The average also finds a process that runs briefly between its crashes.
      - alert: ComponentDown
        expr: avg_over_time(workload:quipu_targets:up{job!="quipu"}[5m]) < workload:quipu_targets:wanted - 0.25
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Processes of {{ $labels.workload }} are missing'
          description: 'For ten minutes, a process of {{ $labels.workload }} has been missing or has restarted repeatedly.'
          runbook_url: https://quipu.example/docs/runbooks/ComponentDown.md

      - alert: ClusterLabelMissing
        expr: |-
          group by (cluster) (up{job="quipu",cluster!=""})
          and on ()
          (event_published_total{cluster=""} or event_consumed_total{cluster=""} or component_info{cluster=""})
        for: 15m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'A service is scraped without the label cluster'
          description: 'The rules of this cluster ignore the metrics of a service, because its target has no label cluster.'
          runbook_url: https://quipu.example/docs/runbooks/ClusterLabelMissing.md

  # Consumer lag. Brokers report every group (quipu_group_…), including groups without live members.
  # Services report their own lag (consumer_lag_messages).
  - name: quipu.consumers
    rules:
      - record: cluster_group_topic:quipu_group_lag_messages:sum
        expr: sum by (cluster, group, topic) (quipu_group_lag_messages)

      - record: cluster_group_topic:quipu_group_committed_offset:sum
        expr: sum by (cluster, group, topic) (quipu_group_committed_offset)

      # A file sink commits only when it writes a file. The range covers a restart.
      # A process that cannot start holds no events.
      - record: cluster_group:sink_hold_seconds:max
        expr: |-
          max by (cluster, group) (
            max_over_time(sink_hold_seconds[5m]) > 0
            unless on (cluster, job, instance) min_over_time(component_waiting[5m]) == 1
          )

      # The lag that the roll time of a file sink explains.
      - record: cluster_group_topic:quipu_group_lag_seconds:held
        expr: |-
          max by (cluster, group, topic) (quipu_group_lag_seconds)
          < on (cluster, group) group_left ()
          cluster_group:sink_hold_seconds:max + 300

      - alert: ConsumerLagHigh
        expr: |-
          cluster_group_topic:quipu_group_lag_messages:sum > 1000
          unless on (cluster, group, topic) cluster_group_topic:quipu_group_lag_seconds:held
        for: 5m
        labels:
          severity: warning
          component: quipu
          source: broker
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value | humanize }} records behind on {{ $labels.topic }}'
          description: 'Group {{ $labels.group }} has had more than 1000 unread records in topic {{ $labels.topic }} for five minutes. The current lag is {{ $value | humanize }}.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerLagHigh.md

      # The same lag as reported by the service. It has the service name and needs no broker metrics.
      # Queues are left out: their alerts look at the age of records, because a backlog is normal.
      - alert: ConsumerLagHigh
        expr: |-
          sum by (cluster, service, group, topic) (consumer_lag_messages{queue=""}) > 1000
          unless on (cluster, group) cluster_group:sink_hold_seconds:max
        for: 5m
        labels:
          severity: warning
          component: quipu
          source: service
        annotations:
          summary: 'Service {{ $labels.service }} is {{ $value | humanize }} records behind on {{ $labels.topic }}'
          description: 'The members of group {{ $labels.group }} in service {{ $labels.service }} have reported more than 1000 unread records in topic {{ $labels.topic }} for five minutes. The current lag is {{ $value | humanize }}.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerLagHigh.md

      - alert: ConsumerLagGrowing
        expr: |-
          sum by (cluster, group, topic) (deriv(quipu_group_lag_messages[15m])) > 0
          and
          cluster_group_topic:quipu_group_lag_messages:sum > 100
          unless on (cluster, group, topic) cluster_group_topic:quipu_group_lag_seconds:held
        for: 15m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Group {{ $labels.group }} is falling behind on {{ $labels.topic }}'
          description: 'The lag of group {{ $labels.group }} on topic {{ $labels.topic }} has grown for fifteen minutes, by {{ $value | humanize }} records per second. The group consumes more slowly than producers write.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerLagGrowing.md

      # Compare sums, not series, so that a change of coordinator does not look like progress.
      # SinkFailing reports a file sink that is running.
      - alert: ConsumerStalled
        expr: |-
          cluster_group_topic:quipu_group_committed_offset:sum
            - cluster_group_topic:quipu_group_committed_offset:sum offset 10m == 0
          and
          min_over_time(cluster_group_topic:quipu_group_lag_messages:sum[10m]) > 0
          unless on (cluster, group) cluster_group:sink_hold_seconds:max
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Group {{ $labels.group }} is stalled on {{ $labels.topic }}'
          description: 'Group {{ $labels.group }} has unread records in topic {{ $labels.topic }}, and its committed offsets have not advanced for ten minutes.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerStalled.md

      - alert: ConsumerWillLoseData
        expr: |-
          max by (cluster, group, topic) (quipu_group_lag_seconds)
          > on (cluster, topic) group_left ()
          0.8 * max by (cluster, topic) (quipu_topic_retention_seconds)
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Records of {{ $labels.topic }} will be deleted before group {{ $labels.group }} reads them'
          description: 'The oldest record in topic {{ $labels.topic }} that group {{ $labels.group }} has not read is {{ $value | humanizeDuration }} old, which is more than 80 % of the retention time.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerWillLoseData.md

      - alert: ConsumerLostData
        expr: sum by (cluster, group) (increase(quipu_group_unread_deleted_total[15m])) > 0
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Records were deleted before group {{ $labels.group }} read them'
          description: 'In the last fifteen minutes, retention, compaction or a manual trim deleted about {{ $value | humanize }} records that group {{ $labels.group }} had not read. The group will never receive them.'
          runbook_url: https://quipu.example/docs/runbooks/ConsumerLostData.md

      # The maximum of all nodes, so that the alert continues after a change of coordinator.
      - alert: TransactionStuck
        expr: max by (cluster) (quipu_transaction_oldest_seconds) > 600
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'A transaction has been unfinished for {{ $value | humanizeDuration }}'
          description: 'Until it ends, readers receive nothing after its first record in each of its partitions. quipu transaction list shows it.'
          runbook_url: https://quipu.example/docs/runbooks/TransactionStuck.md

  - name: quipu.queues
    rules:
      - alert: QueueStalled
        expr: max by (cluster, topic, queue) (quipu_queue_oldest_seconds) > 600
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Queue {{ $labels.queue }} of {{ $labels.topic }} is not being received'
          description: 'A record in queue {{ $labels.queue }} of topic {{ $labels.topic }} has been ready for {{ $value | humanizeDuration }}, and no receiver has taken it.'
          runbook_url: https://quipu.example/docs/runbooks/QueueStalled.md

      - alert: QueueRecordOld
        expr: max by (cluster, topic, queue) (quipu_queue_unsettled_age_seconds) > 3600
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Queue {{ $labels.queue }} of {{ $labels.topic }} has an old record'
          description: 'A record in queue {{ $labels.queue }} of topic {{ $labels.topic }} has been due for {{ $value | humanizeDuration }}, and is not settled.'
          runbook_url: https://quipu.example/docs/runbooks/QueueRecordOld.md

      # A record does not count while it is locked for the next attempt.
      - alert: QueueStuck
        expr: max by (cluster, topic, queue) (max_over_time(quipu_queue_unstored_dead_letters[5m])) > 0
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Queue {{ $labels.queue }} of {{ $labels.topic }} cannot store dead letters'
          description: 'Failed records stay in queue {{ $labels.queue }} of topic {{ $labels.topic }}. With key order, they block the later records of their keys.'
          runbook_url: https://quipu.example/docs/runbooks/QueueStuck.md

      - alert: QueueFull
        expr: sum by (cluster, topic, queue) (quipu_queue_full) > 0
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Queue {{ $labels.queue }} of {{ $labels.topic }} is full'
          description: 'In {{ $value }} of its partitions, queue {{ $labels.queue }} of topic {{ $labels.topic }} tracks as many unsettled records as it can. Later records wait in the log, even if they are due.'
          runbook_url: https://quipu.example/docs/runbooks/QueueFull.md

      # A new leader starts a series, whose first sample may already include a loss.
      # A flow's own queues lose only the tasks of finished instances.
      - alert: QueueLostData
        expr: |-
          sum by (cluster, topic, queue) (
            (quipu_queue_lost_total unless last_over_time(quipu_queue_lost_total[10m] offset 15m))
            or increase(quipu_queue_lost_total[15m])
          ) > 0
          unless on (cluster, topic, queue)
            last_over_time(quipu_queue_lost_total{topic=~"(.+[.])?flow[.][^.]+[.]events",queue=~"(.+[.])?flow[.].+"}[15m])
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Records of {{ $labels.topic }} were deleted before queue {{ $labels.queue }} settled them'
          description: 'In the last fifteen minutes, retention or a manual trim deleted about {{ $value | humanize }} records of topic {{ $labels.topic }} that queue {{ $labels.queue }} had not settled.'
          runbook_url: https://quipu.example/docs/runbooks/QueueLostData.md

      - alert: RetentionHeld
        expr: sum by (cluster, topic, holder) (quipu_retention_urgent_holds) > 0
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The holder {{ $labels.holder }} keeps retention from deleting records of {{ $labels.topic }}'
          description: 'In {{ $value }} partitions of topic {{ $labels.topic }}, the records that are kept for {{ $labels.holder }} have doubled the size, or will be deleted within a day. `quipu doctor` names the queue or the stream.'
          runbook_url: https://quipu.example/docs/runbooks/RetentionHeld.md

  # Metrics reported by services that use the client crate.
  - name: quipu.applications
    rules:
      - record: service:event_publish_errors:ratio_rate5m
        expr: |-
          clamp_max(
            sum by (cluster, service) (rate(event_publish_errors_total[5m]))
            /
            clamp_min(sum by (cluster, service) (rate(event_published_total[5m])), 1e-9),
            1
          )

      - record: service:event_processing_errors:ratio_rate5m
        expr: |-
          clamp_max(
            sum by (cluster, service) (rate(event_processing_errors_total[5m]))
            /
            clamp_min(sum by (cluster, service) (rate(event_consumed_total[5m])), 1e-9),
            1
          )

      - alert: PublishErrorRate
        expr: service:event_publish_errors:ratio_rate5m > 0.01
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Service {{ $labels.service }} fails to publish {{ $value | humanizePercentage }} of its events'
          description: 'More than 1 % of the events published by service {{ $labels.service }} have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
          runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md

      - alert: PublishErrorRate
        expr: service:event_publish_errors:ratio_rate5m > 0.1
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Service {{ $labels.service }} fails to publish {{ $value | humanizePercentage }} of its events'
          description: 'More than 10 % of the events published by service {{ $labels.service }} have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
          runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md

      - alert: ProcessingErrorRate
        expr: service:event_processing_errors:ratio_rate5m > 0.01
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Service {{ $labels.service }} fails to process {{ $value | humanizePercentage }} of its events'
          description: 'For five minutes, the handler of service {{ $labels.service }} has failed for more than 1 % of the events that it consumed.'
          runbook_url: https://quipu.example/docs/runbooks/ProcessingErrorRate.md

      - alert: DlqTooLarge
        expr: sum by (cluster, topic) (quipu_dlq_messages) > 100
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value | humanize }} open dead letters in {{ $labels.topic }}'
          description: 'More than 100 events in topic {{ $labels.topic }} could not be processed and must be redriven or discarded.'
          runbook_url: https://quipu.example/docs/runbooks/DlqTooLarge.md

      - alert: DlqGrowing
        expr: sum by (cluster, service) (increase(dlq_messages_total[15m])) > 0
        labels:
          severity: info
          component: quipu
        annotations:
          summary: 'Service {{ $labels.service }} is dead-lettering events'
          description: 'Service {{ $labels.service }} dead-lettered about {{ $value | humanize }} events in the last fifteen minutes.'
          runbook_url: https://quipu.example/docs/runbooks/DlqGrowing.md

      # 0 = CLOSED, 1 = OPEN, 2 = HALF_OPEN: hence no max().
      - alert: CircuitOpen
        expr: count by (cluster, service, breaker) (circuit_breaker_state == 1) > 0
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Circuit breaker {{ $labels.breaker }} of {{ $labels.service }} is open'
          description: 'Circuit breaker {{ $labels.breaker }} is open in {{ $value }} instance(s) of service {{ $labels.service }}. Calls to the dependency are not attempted, and consumers that need it are paused.'
          runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md

      # A breaker is half-open while its trial call hangs, so also match one that is not closed and was
      # open three minutes ago.
      - alert: CircuitOpen
        expr: count by (cluster, service, breaker) (circuit_breaker_state > 0 and count_over_time((circuit_breaker_state == 1)[3m:])) > 0
        for: 10m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Circuit breaker {{ $labels.breaker }} of {{ $labels.service }} stays open'
          description: 'Circuit breaker {{ $labels.breaker }} has been open in {{ $value }} instance(s) of service {{ $labels.service }} for ten minutes. The dependency has not recovered.'
          runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md

  - name: quipu.cluster
    rules:
      - alert: LeaderlessPartitions
        expr: max by (cluster) (quipu_cluster_leaderless_partitions) > 0
        for: 1m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: '{{ $value | humanize }} partitions have no leader'
          description: '{{ $value | humanize }} partitions have had no leader for a minute and cannot be written or read.'
          runbook_url: https://quipu.example/docs/runbooks/LeaderlessPartitions.md

      - alert: UnderReplicated
        expr: max by (cluster) (quipu_cluster_under_replicated_partitions) > 0
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value | humanize }} partitions are under-replicated'
          description: '{{ $value | humanize }} partitions have a replica that has not responded for five minutes. They are still available, but may not survive another failure.'
          runbook_url: https://quipu.example/docs/runbooks/UnderReplicated.md

      # The maximum over all leaders, so that the alert continues after a change of leader.
      # UnderReplicated and PeerDisconnected report a follower that is not connected.
      - record: cluster_peer:quipu_raft_follower_lag_entries:max
        expr: max by (cluster, peer) (quipu_raft_follower_lag_entries and quipu_peer_connected == 1)

      # The median ignores bursts. A follower makes progress if its peak lag falls, which takes up to
      # twenty minutes to show, or if it receives a snapshot, during which its lag grows.
      # No metric maps `peer` to `instance`, so a snapshot to any node counts. Repeated snapshots of
      # one replica do not count, because a follower that is too slow needs one after another.
      - alert: FollowerBehind
        expr: |-
          quantile_over_time(0.5, cluster_peer:quipu_raft_follower_lag_entries:max[10m]) > 1000
          unless
            max_over_time(cluster_peer:quipu_raft_follower_lag_entries:max[10m])
            < 0.9 * max_over_time(cluster_peer:quipu_raft_follower_lag_entries:max[10m] offset 10m)
          unless on (cluster) (
            changes(quipu_shard_snapshot_records_missing[5m]) > 0
            unless increase(quipu_shard_snapshots_installed_total[1h]) > 3
          )
        for: 30m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.peer }} is {{ $value | humanize }} entries behind a leader'
          description: 'For thirty minutes, node {{ $labels.peer }} has been more than 1000 Raft entries behind in a shard, and is not catching up. That shard may not survive another failure.'
          runbook_url: https://quipu.example/docs/runbooks/FollowerBehind.md

      - alert: AtRisk
        expr: max by (cluster) (quipu_cluster_at_risk_partitions) > 0
        for: 2m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: '{{ $value | humanize }} partitions would not survive another failure'
          description: '{{ $value | humanize }} partitions have had only the minimum number of live replicas for a quorum for two minutes. If one more node fails, they cannot be written or read.'
          runbook_url: https://quipu.example/docs/runbooks/AtRisk.md

      # The controller may be a node that is not scraped. The other nodes then report its id.
      # The last case is that of nodes that respond without the metrics of a cluster.
      - alert: NoController
        expr: |-
          sum by (cluster) (quipu_controller_is_leader) > 1
          or
          (sum by (cluster) (quipu_controller_is_leader) == 0 unless max by (cluster) (quipu_controller_node) > 0)
          or
          (0 * count by (cluster) (up{job="quipu"} == 1) unless on (cluster) quipu_controller_is_leader)
        for: 1m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: '{{ $value }} nodes lead the metadata group; expected one'
          description: 'For a minute, the number of nodes that report leading the metadata group has not been one. Without a controller, topics, nodes and replica placement cannot be changed. Produce and fetch requests still work.'
          runbook_url: https://quipu.example/docs/runbooks/NoController.md

      - alert: NodeDown
        expr: |-
          up{job="quipu"} == 0 or absent(up{job="quipu"})
        for: 2m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: '{{ with $labels.instance }}Node {{ . }} is down{{ else }}No node is scraped{{ end }}'
          description: 'Prometheus has not reached the metrics of {{ with $labels.instance }}node {{ . }}{{ else }}any node: the job quipu has no targets{{ end }} for two minutes.'
          runbook_url: https://quipu.example/docs/runbooks/NodeDown.md

      - alert: NodeWaiting
        expr: max by (cluster, instance) (quipu_node_waiting_for_cluster) == 1
        for: 5m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} is empty and waits for its cluster'
          description: 'For five minutes, the node has neither joined nor formed a cluster. Its /health/ready has the reason.'
          runbook_url: https://quipu.example/docs/runbooks/NodeWaiting.md

      # This rule reads its own result, so that it remembers an ID however long the nodes are down.
      - record: cluster_id:quipu_cluster_info:first_seen
        expr: |-
          last_over_time(cluster_id:quipu_cluster_info:first_seen[1d])
          or
          time() * group by (cluster, cluster_id) (quipu_cluster_info)

      - alert: ClusterIdChanged
        expr: |-
          count by (cluster) (cluster_id:quipu_cluster_info:first_seen) > 1
            and time() - max by (cluster) (cluster_id:quipu_cluster_info:first_seen) < 86400
          or
          count by (cluster) (group by (cluster, cluster_id) (quipu_cluster_info)) > 1
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'The cluster has a new ID'
          description: 'The nodes have formed a new cluster, or the cluster was restored or recovered. Events may be missing.'
          runbook_url: https://quipu.example/docs/runbooks/ClusterIdChanged.md

      - alert: RackMissing
        expr: max by (cluster) (quipu_cluster_nodes_without_rack) > 0 and max by (cluster) (quipu_cluster_racks) > 0
        for: 30m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value }} node(s) have no rack'
          description: 'Only some nodes have a rack, so a shard can have most of its replicas in one zone.'
          runbook_url: https://quipu.example/docs/runbooks/RackMissing.md

      - alert: RackExposed
        expr: max by (cluster) (quipu_cluster_shards_rack_exposed) > 0
        for: 1h
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The loss of one rack would stop {{ $value }} shard(s)'
          description: 'A rebalance can spread their replicas over more racks.'
          runbook_url: https://quipu.example/docs/runbooks/RackExposed.md

      - alert: CrashLoop
        expr: |-
          changes(process_start_time_seconds{job="quipu"}[30m]) > 2
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} is restarting repeatedly'
          description: 'Node {{ $labels.instance }} started {{ $value }} times in the last thirty minutes.'
          runbook_url: https://quipu.example/docs/runbooks/CrashLoop.md

      - alert: PeerDisconnected
        expr: quipu_peer_connected == 0
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} has no connection to node {{ $labels.peer }}'
          description: 'Node {{ $labels.instance }} has had no connection to its peer {{ $labels.peer }} for five minutes. If both are up, check the network between them.'
          runbook_url: https://quipu.example/docs/runbooks/PeerDisconnected.md

      - alert: LeadershipChurn
        expr: |-
          sum by (cluster) (increase(quipu_raft_leadership_changes_total[10m]))
          > on (cluster)
          3 * count by (cluster) (quipu_raft_leadership_changes_total)
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Leaders are changing frequently'
          description: 'Replicas saw {{ $value | humanize }} leader changes in ten minutes, and the rate has been above three per replica for ten minutes. Each change briefly blocks the partitions of its shard.'
          runbook_url: https://quipu.example/docs/runbooks/LeadershipChurn.md

      - alert: RequestErrors
        expr: cluster_api:quipu_requests_faults:ratio_rate5m > 0.01
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.api }} requests fail with server-side errors'
          description: 'More than 1 % of {{ $labels.api }} requests have failed with a server-side error for five minutes. Redirects to the leader are not counted.'
          runbook_url: https://quipu.example/docs/runbooks/RequestErrors.md

      - alert: RequestPanics
        expr: sum by (cluster, instance, api) (increase(quipu_request_panics_total[15m])) > 0
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'A {{ $labels.api }} request caused a panic on node {{ $labels.instance }}'
          description: 'On node {{ $labels.instance }}, {{ $value | humanize }} {{ $labels.api }} request(s) failed in the last fifteen minutes because of a bug in the server. The log shows the location.'
          runbook_url: https://quipu.example/docs/runbooks/RequestPanics.md

      - alert: MemoryFull
        expr: quipu_memory_permits_used_ratio > 0.9
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} has no memory left for requests'
          description: '{{ $value | humanizePercentage }} of limits.request-memory on node {{ $labels.instance }} has been in use for five minutes. At the limit, the node stops reading from connections.'
          runbook_url: https://quipu.example/docs/runbooks/MemoryFull.md

      - alert: ConnectionsRefused
        expr: sum by (cluster, instance, listener) (increase(quipu_connections_refused_total{reason=~"port-full|address-full"}[5m])) > 10
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} is at the connection limit of its {{ $labels.listener }} port'
          description: 'Node {{ $labels.instance }} has closed {{ $value | humanize }} connections to its {{ $labels.listener }} port in the last five minutes because the port or a client address was at its connection limit.'
          runbook_url: https://quipu.example/docs/runbooks/ConnectionsRefused.md

      - alert: ClientsNotReading
        expr: sum by (cluster, instance, listener) (increase(quipu_connections_refused_total{reason="not-taken"}[5m])) > 3
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Clients of node {{ $labels.instance }} do not read its responses'
          description: 'Node {{ $labels.instance }} has closed {{ $value | humanize }} connections to its {{ $labels.listener }} port in the last five minutes because their clients had read nothing of a response for 30 s.'
          runbook_url: https://quipu.example/docs/runbooks/ClientsNotReading.md

      - alert: ClockSkew
        expr: abs(quipu_clock_offset_seconds) > 1
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The clock of node {{ $labels.instance }} is off by {{ $value | humanizeDuration }}'
          description: 'For ten minutes, the clock of node {{ $labels.instance }} has differed from the clocks of the other nodes by more than a second.'
          runbook_url: https://quipu.example/docs/runbooks/ClockSkew.md

      - alert: VersionSkew
        expr: count by (cluster) (count by (cluster, version) (quipu_build_info)) > 1
        for: 2h
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Nodes run {{ $value }} releases'
          description: 'The nodes have been running {{ $value }} different releases for two hours. An upgrade was not completed.'
          runbook_url: https://quipu.example/docs/runbooks/VersionSkew.md

  - name: quipu.storage
    rules:
      # This rule reads its own result, so that it keeps the time at which the inventory first had a limit.
      - record: cluster:quipu_backups:expected_since
        expr: |-
          (last_over_time(cluster:quipu_backups:expected_since[1d]) or time() * group by (cluster) (cluster:quipu_backup_age_seconds:limit))
          and on (cluster)
          cluster:quipu_backup_age_seconds:limit < Inf

      - record: cluster:quipu_backup_age_seconds:min
        expr: |-
          time() - (
            max by (cluster) (quipu_backup_last_success_timestamp_seconds > 0)
            or
            cluster:quipu_backups:expected_since and on (cluster) quipu_backup_last_success_timestamp_seconds
          )

      - alert: BackupOverdue
        expr: |-
          cluster:quipu_backup_age_seconds:min > min by (cluster) (cluster:quipu_backup_age_seconds:limit)
          or
          cluster:quipu_backup_age_seconds:min > 26 * 3600 unless on (cluster) cluster:quipu_backup_age_seconds:limit
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'No backup has completed for {{ $value | humanizeDuration }}'
          description: 'The scheduled job fails or does not run. Its log has the cause.'
          runbook_url: https://quipu.example/docs/runbooks/BackupOverdue.md

      - alert: DiskLow
        expr: |-
          quipu_disk_free_bytes / quipu_disk_total_bytes < 0.15
          or
          quipu_journal_disk_free_bytes / quipu_journal_disk_total_bytes < 0.15
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value | humanizePercentage }} of the disk of node {{ $labels.instance }} is free'
          description: 'Less than 15 % of the disk of node {{ $labels.instance }} has been free for five minutes; now {{ $value | humanizePercentage }}.'
          runbook_url: https://quipu.example/docs/runbooks/DiskLow.md

      # Only when the disk is more than half full, so that an hour of bulk loading does not fire it.
      # Archived segments count as free space, unless the node cannot reach the archive to release them.
      - alert: DiskFillsSoon
        expr: |-
          predict_linear(quipu_disk_free_bytes[1h], 4 * 3600) < 0
          and
          quipu_disk_free_bytes < 0.5 * quipu_disk_total_bytes
          unless
          predict_linear(quipu_disk_free_bytes[1h], 4 * 3600) + predict_linear(quipu_archive_releasable_bytes[1h], 4 * 3600) > 0
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The disk of node {{ $labels.instance }} will be full within four hours'
          description: 'At the rate of the last hour, the disk of node {{ $labels.instance }} will have no free space in four hours.'
          runbook_url: https://quipu.example/docs/runbooks/DiskFillsSoon.md

      - record: cluster_instance:quipu_journal_flush_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(quipu_journal_flush_seconds_bucket[5m])))

      - record: cluster:quipu_raft_commit_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(quipu_raft_commit_seconds_bucket[5m])))

      - record: cluster_topic:quipu_topic_bytes_in:rate5m
        expr: sum by (cluster, topic) (rate(quipu_topic_in_bytes_total[5m]))

      - record: cluster_topic:quipu_topic_records_in:rate5m
        expr: sum by (cluster, topic) (rate(quipu_topic_records_in_total[5m]))

      - record: cluster_api:quipu_requests_faults:ratio_rate5m
        expr: |-
          sum by (cluster, api) (rate(quipu_requests_total{error=~"INTERNAL|DATA_CORRUPT|STORAGE_FULL|OVERLOADED|NOT_ENOUGH_REPLICAS|DEADLINE_EXCEEDED|LEADERSHIP_LOST|CONTROLLER_UNAVAILABLE|ARCHIVE_UNAVAILABLE"}[5m]))
          /
          (sum by (cluster, api) (rate(quipu_requests_total[5m])) > 0)

      - alert: WritesRefused
        expr: max by (cluster, instance) (quipu_node_storage_full) == 1
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} rejects writes because its disk is full'
          description: 'The free disk space of node {{ $labels.instance }} is below storage.min-free. The node rejects writes (STORAGE_FULL) and transfers its leaderships. Reads still work.'
          runbook_url: https://quipu.example/docs/runbooks/WritesRefused.md

      - alert: FlushSlow
        expr: cluster_instance:quipu_journal_flush_seconds:p99_5m > 0.25
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The p99 flush latency of node {{ $labels.instance }} is {{ $value | humanizeDuration }}'
          description: 'The p99 latency of journal flushes on node {{ $labels.instance }} has been above 250 ms for five minutes. Every acknowledgement from the node waits for a flush.'
          runbook_url: https://quipu.example/docs/runbooks/FlushSlow.md

      - alert: DataCorrupt
        expr: sum by (cluster, instance) (increase(quipu_segment_corruptions_total[1h])) > 0
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} found damaged data'
          description: 'Node {{ $labels.instance }} found {{ $value | humanize }} corruption(s) in its segments in the last hour. Corrupt data is not served and is replaced with a copy from another replica.'
          runbook_url: https://quipu.example/docs/runbooks/DataCorrupt.md

      - alert: NodeRebuilding
        expr: max by (cluster, instance) (quipu_node_rebuilding) > 0
        for: 15m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} is being rebuilt'
          description: 'Node {{ $labels.instance }} lost its journal, and {{ $value | humanize }} of its replicas remain to be rebuilt.'
          runbook_url: https://quipu.example/docs/runbooks/NodeRebuilding.md

      - alert: ArchiveStalled
        expr: max by (cluster, instance) (quipu_archive_problem{kind="stalled"}) > 0
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Archiving is stalled on node {{ $labels.instance }}'
          description: 'Uploads, releases or deletions have failed on node {{ $labels.instance }} for five minutes, so its disk may fill. quipu doctor shows the cause.'
          runbook_url: https://quipu.example/docs/runbooks/ArchiveStalled.md

      - alert: ArchiveDamaged
        expr: max by (cluster) (quipu_archive_problem{kind="damaged"}) > 0
        for: 1m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'The archive has a missing or damaged object'
          description: 'Events that have left the disks cannot be read without it. quipu archive verify --thorough lists the objects.'
          runbook_url: https://quipu.example/docs/runbooks/ArchiveDamaged.md

      - alert: ArchiveConflict
        expr: max by (cluster) (quipu_archive_problem{kind="conflict"}) > 0
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Another cluster may be using the archive'
          description: 'The archive has an unknown owner token, so nothing is deleted from it, and erasures wait. Stop any copy of this cluster.'
          runbook_url: https://quipu.example/docs/runbooks/ArchiveConflict.md

  # For nodes with TLS and authentication. Otherwise these series do not exist.
  - name: quipu.security
    rules:
      - alert: CertExpiry
        expr: min by (cluster, instance, listener) (quipu_tls_cert_not_after_seconds) - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'A certificate of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          description: 'The certificate of listener {{ $labels.listener }} on node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
          runbook_url: https://quipu.example/docs/runbooks/CertExpiry.md

      - alert: CertExpiry
        expr: min by (cluster, instance, listener) (quipu_tls_cert_not_after_seconds) - time() < 2 * 86400
        for: 1h
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'A certificate of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          description: 'The certificate of listener {{ $labels.listener }} on node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
          runbook_url: https://quipu.example/docs/runbooks/CertExpiry.md

      - alert: AuthFailures
        expr: sum by (cluster, mechanism) (rate(quipu_auth_failures_total[5m])) > 1
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $value | humanize }} logins per second are failing ({{ $labels.mechanism }})'
          description: 'More than one {{ $labels.mechanism }} login per second has failed for five minutes. The cause may be a service with an expired or revoked credential, or an attacker.'
          runbook_url: https://quipu.example/docs/runbooks/AuthFailures.md

      - alert: IssuerUnreachable
        expr: quipu_issuers_failing > 0
        for: 15m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} cannot fetch the keys of a JWT issuer'
          description: 'Node {{ $labels.instance }} has failed to fetch the keys of an issuer for 15 minutes. It stops accepting the JWTs of that issuer after 24 hours, or when it restarts.'
          runbook_url: https://quipu.example/docs/runbooks/IssuerUnreachable.md

      - alert: AuditLogFull
        expr: max by (cluster, instance) (quipu_audit_full == 1 or increase(quipu_audit_lost_records_total[10m]) > 0)
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Node {{ $labels.instance }} cannot store audit records'
          description: 'The audit file of node {{ $labels.instance }} is full or cannot be written, or the node has lost audit records in the last ten minutes.'
          runbook_url: https://quipu.example/docs/runbooks/AuditLogFull.md

      - alert: AuditLogStalled
        expr: max by (cluster, instance) (quipu_audit_stalled_seconds > 300)
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The audit records of node {{ $labels.instance }} do not reach their topic'
          description: 'Node {{ $labels.instance }} has failed for five minutes to append its audit records to the topic __audit. They wait in its data directory.'
          runbook_url: https://quipu.example/docs/runbooks/AuditLogStalled.md

  # For clusters with stores, flows or rules. Otherwise these series do not exist.
  - name: quipu.workflows
    rules:
      - alert: CompensationFailed
        expr: |-
          sum by (cluster, workflow) (
            (quipu_workflow_transitions_total{state="COMPENSATION_FAILED"}
              unless last_over_time(quipu_workflow_transitions_total{state="COMPENSATION_FAILED"}[10m] offset 5m))
            or increase(quipu_workflow_transitions_total{state="COMPENSATION_FAILED"}[5m])
          ) > 0
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Workflow {{ $labels.workflow }} could not be undone'
          description: '{{ $value | humanize }} compensation(s) of workflow {{ $labels.workflow }} failed in the last five minutes. Its changes stay partly undone until an operator acts.'
          runbook_url: https://quipu.example/docs/runbooks/CompensationFailed.md

      - alert: StreamsStuck
        expr: sum by (cluster, topic) (quipu_streams{phase="stuck"}) > 0
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Instances in {{ $labels.topic }} wait for an operator'
          description: '{{ $value }} instance(s) in {{ $labels.topic }} are paused or have a failed compensation. They continue only after an operator acts.'
          runbook_url: https://quipu.example/docs/runbooks/StreamsStuck.md

      - alert: StreamsOverdue
        expr: sum by (cluster, topic) (quipu_streams{phase="overdue"}) > 0
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Instances in {{ $labels.topic }} are overdue'
          description: 'The next event of {{ $value }} instance(s) in {{ $labels.topic }} is more than five minutes late. A worker is missing or too slow, or a task is lost.'
          runbook_url: https://quipu.example/docs/runbooks/StreamsOverdue.md

      - alert: WorkflowStuck
        expr: max by (cluster, topic, queue) (quipu_queue_oldest_seconds{topic=~"(.+[.])?flow[.][^.]+[.]events"}) > 60
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Tasks of {{ $labels.queue }} wait for a worker'
          description: 'No worker has this action, or all are busy. The instances that need it are stalled.'
          runbook_url: https://quipu.example/docs/runbooks/WorkflowStuck.md

      - alert: RulesFailing
        expr: |-
          sum by (cluster, service, rule) (increase(rule_errors_total[5m])) > 0
          or max by (cluster, service) (rules_file_invalid) > 0
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The rules of group {{ $labels.service }} are failing'
          description: 'A rule has failed, or the file is invalid. The log of the process has the cause.'
          runbook_url: https://quipu.example/docs/runbooks/RulesFailing.md

      - alert: IndexBehind
        expr: |
          sum by (cluster, instance) (quipu_stream_index_lag) > 1000
          or sum by (cluster, instance) (quipu_delay_index_lag) > 1000000
          or sum by (cluster, instance) (increase(quipu_index_failures_total[5m])) > 0
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'An index on {{ $labels.instance }} is behind'
          description: 'Streams and delayed records wait in the partitions that this node leads and has not indexed.'
          runbook_url: https://quipu.example/docs/runbooks/IndexBehind.md

  # For the processes of rules, sinks and outbox relays.
  - name: quipu.components
    rules:
      - alert: ComponentFailing
        expr: |-
          count by (cluster, workload) (
            up{job="quipu-components"} == 1 unless on (cluster, job, instance) component_working == 1
          )
        for: 10m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: '{{ $labels.workload }} is running but not working'
          description: 'For ten minutes, {{ $value }} process(es) have been waiting to start, reconnecting or failing.'
          runbook_url: https://quipu.example/docs/runbooks/ComponentFailing.md

      # The second case is a sink that starts and fails in a loop, which resets the gauge.
      - alert: SinkFailing
        expr: |-
          max by (cluster, workload, sink) (
            sink_overdue_seconds > 240
            or
            increase(sink_failures_total[2m]) > 0 and increase(sink_failures_total[2m] offset 4m) > 0
              unless increase(sink_events_total[5m]) > 0
          )
        for: 1m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Sink {{ $labels.sink }} delivers no events'
          description: 'The sink has been failing, or a file has been past its roll time, for five minutes.'
          runbook_url: https://quipu.example/docs/runbooks/SinkFailing.md

      - alert: ScheduleOverdue
        expr: max by (cluster, workload, service) (schedule_overdue_seconds) > 240
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'A schedule of group {{ $labels.service }} does not fire'
          description: 'A tick is {{ $value | humanizeDuration }} late, and is not stored yet.'
          runbook_url: https://quipu.example/docs/runbooks/ScheduleOverdue.md

      - alert: RelayInactive
        expr: |-
          group by (cluster, workload) (outbox_active)
          unless on (cluster, workload)
          (outbox_active == 1 and time() - outbox_last_poll_timestamp_seconds < 120)
        for: 2m
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'No relay of {{ $labels.workload }} is active'
          description: 'The relays are running, but none holds the lease and polls the outbox table.'
          runbook_url: https://quipu.example/docs/runbooks/RelayInactive.md

      - alert: OutboxStalled
        expr: max by (cluster, workload) (outbox_oldest_row_age_seconds > 300 or outbox_rejected_rows > 0)
        for: 1m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'Rows in the outbox of {{ $labels.workload }} are not published'
          description: 'A row was rejected, or is older than five minutes. It blocks the later rows of its key.'
          runbook_url: https://quipu.example/docs/runbooks/OutboxStalled.md

  # For clusters with a canary, which publishes events and reads them back.
  - name: quipu.canary
    rules:
      - alert: CanaryLost
        expr: sum by (cluster) (increase(quipu_canary_lost_total[5m])) > 0
        labels:
          severity: critical
          component: quipu
        annotations:
          summary: 'Acknowledged canary events were not read'
          description: '{{ $value | humanize }} events of the canary were acknowledged and did not arrive at its reader in the last five minutes.'
          runbook_url: https://quipu.example/docs/runbooks/CanaryLost.md

      - alert: CanarySlow
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(quipu_canary_roundtrip_seconds_bucket[5m]))) > 1
        for: 5m
        labels:
          severity: warning
          component: quipu
        annotations:
          summary: 'The p99 end-to-end latency of canary events is {{ $value | humanizeDuration }}'
          description: 'The p99 end-to-end latency of canary events has been above one second for five minutes.'
          runbook_url: https://quipu.example/docs/runbooks/CanarySlow.md
