# promtool test rules consumers.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'ConsumerLagHigh: lag above 1000 fires after five minutes and clears; what a former coordinator reports adds nothing'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0+300x10 0x10'
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-2"}'
        values: '0x20'
    alert_rule_test:
      - alertname: ConsumerLagHigh
        eval_time: 4m
        exp_alerts: []
      - alertname: ConsumerLagHigh
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              source: broker
              cluster: a
              group: sms
              topic: fees
            exp_annotations:
              summary: 'Group sms is 3k records behind on fees'
              description: 'Group sms has had more than 1000 unread records in topic fees for five minutes. The current lag is 3k.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerLagHigh.md
      - alertname: ConsumerLagHigh
        eval_time: 12m
        exp_alerts: []

  - name: 'ConsumerLagHigh: a lag of 1000 does not fire'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '1000x20'
    alert_rule_test:
      - alertname: ConsumerLagHigh
        eval_time: 20m
        exp_alerts: []

  - name: 'ConsumerLagHigh: members of a service are summed: 600 and 600 are above 1000'
    interval: 1m
    input_series:
      - series: 'consumer_lag_messages{cluster="a",service="sms-service",group="sms",topic="fees",instance="s-1"}'
        values: '600x20'
      - series: 'consumer_lag_messages{cluster="a",service="sms-service",group="sms",topic="fees",instance="s-2"}'
        values: '600x20'
    alert_rule_test:
      - alertname: ConsumerLagHigh
        eval_time: 4m
        exp_alerts: []
      - alertname: ConsumerLagHigh
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              source: service
              cluster: a
              group: sms
              service: sms-service
              topic: fees
            exp_annotations:
              summary: 'Service sms-service is 1.2k records behind on fees'
              description: 'The members of group sms in service sms-service have reported more than 1000 unread records in topic fees for five minutes. The current lag is 1.2k.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerLagHigh.md

  - name: 'ConsumerLagHigh: members of a service with little lag each, and a long queue'
    interval: 1m
    input_series:
      - series: 'consumer_lag_messages{cluster="a",service="mail",queue="mail",topic="fees",instance="quipu-1"}'
        values: '5000x20'
      - series: 'consumer_lag_messages{cluster="a",service="sms-service",group="sms",topic="fees",instance="s-1"}'
        values: '500x20'
      - series: 'consumer_lag_messages{cluster="a",service="sms-service",group="sms",topic="fees",instance="s-2"}'
        values: '500x20'
    alert_rule_test:
      - alertname: ConsumerLagHigh
        eval_time: 20m
        exp_alerts: []

  - name: 'ConsumerLagGrowing: a lag that grows by two records a second fires after fifteen minutes'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0+120x60'
    alert_rule_test:
      - alertname: ConsumerLagGrowing
        eval_time: 10m
        exp_alerts: []
      - alertname: ConsumerLagGrowing
        eval_time: 30m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              group: sms
              topic: fees
            exp_annotations:
              summary: 'Group sms is falling behind on fees'
              description: 'The lag of group sms on topic fees has grown for fifteen minutes, by 2 records per second. The group consumes more slowly than producers write.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerLagGrowing.md

  - name: 'ConsumerLagGrowing: a large lag that shrinks, and a small one that grows, do not fire'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '9000-100x60'
      - series: 'quipu_group_lag_messages{cluster="a",group="mail",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0+1x60'
    alert_rule_test:
      - alertname: ConsumerLagGrowing
        eval_time: 30m
        exp_alerts: []
      - alertname: ConsumerLagGrowing
        eval_time: 50m
        exp_alerts: []

  - name: 'ConsumerStalled: positions that do not move while records wait; that the coordinator moves in between hides nothing'
    interval: 1m
    input_series:
      - series: 'quipu_group_committed_offset{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '500x8 0x30'
      - series: 'quipu_group_committed_offset{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-2"}'
        values: '0x8 500x30'
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '7x8 0x30'
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-2"}'
        values: '0x8 7x30'
    alert_rule_test:
      - alertname: ConsumerStalled
        eval_time: 12m
        exp_alerts: []
      - alertname: ConsumerStalled
        eval_time: 16m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              group: sms
              topic: fees
            exp_annotations:
              summary: 'Group sms is stalled on fees'
              description: 'Group sms has unread records in topic fees, and its committed offsets have not advanced for ten minutes.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerStalled.md

  - name: 'ConsumerStalled: nothing to read, and slow but steady reading, do not fire'
    interval: 1m
    input_series:
      - series: 'quipu_group_committed_offset{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '500x40'
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0x40'
      - series: 'quipu_group_committed_offset{cluster="a",group="mail",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0 0 0 1+0x4 2+0x4 3+0x4 4+0x4 5+0x4 6+0x4 7+0x4'
      - series: 'quipu_group_lag_messages{cluster="a",group="mail",topic="fees",job="quipu",instance="quipu-1"}'
        values: '900x40'
    alert_rule_test:
      - alertname: ConsumerStalled
        eval_time: 20m
        exp_alerts: []
      - alertname: ConsumerStalled
        eval_time: 30m
        exp_alerts: []

  - name: 'ConsumerStalled: records that come and are read between two looks do not fire'
    interval: 1m
    input_series:
      - series: 'quipu_group_committed_offset{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '500x40'
      - series: 'quipu_group_lag_messages{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '0 0 1 0 0 1 0 0 0 0 1 0 0 1 0 0 0 0 0 1 0 0 1 0 0 1 0 1'
    alert_rule_test:
      - alertname: ConsumerStalled
        eval_time: 20m
        exp_alerts: []
      - alertname: ConsumerStalled
        eval_time: 25m
        exp_alerts: []

  - name: 'ConsumerWillLoseData: unread records older than 80 % of the retention time; a topic without retention never'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_seconds{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '3000x20'
      - series: 'quipu_topic_retention_seconds{cluster="a",topic="fees",job="quipu",instance="quipu-1"}'
        values: '3600x20'
      - series: 'quipu_topic_retention_seconds{cluster="a",topic="fees",job="quipu",instance="quipu-2"}'
        values: '3600x20'
      - series: 'quipu_group_lag_seconds{cluster="a",group="sms",topic="court",job="quipu",instance="quipu-1"}'
        values: '9000000x6'
      - series: 'quipu_topic_retention_seconds{cluster="a",topic="court",job="quipu",instance="quipu-1"}'
        values: 'Inf Inf Inf Inf Inf Inf Inf'
    alert_rule_test:
      - alertname: ConsumerWillLoseData
        eval_time: 4m
        exp_alerts: []
      - alertname: ConsumerWillLoseData
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              group: sms
              topic: fees
            exp_annotations:
              summary: 'Records of fees will be deleted before group sms reads them'
              description: 'The oldest record in topic fees that group sms has not read is 50m 0s old, which is more than 80 % of the retention time.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerWillLoseData.md

  - name: 'ConsumerWillLoseData: unread records of half the retention time'
    interval: 1m
    input_series:
      - series: 'quipu_group_lag_seconds{cluster="a",group="sms",topic="fees",job="quipu",instance="quipu-1"}'
        values: '1800x20'
      - series: 'quipu_topic_retention_seconds{cluster="a",topic="fees",job="quipu",instance="quipu-1"}'
        values: '3600x20'
    alert_rule_test:
      - alertname: ConsumerWillLoseData
        eval_time: 20m
        exp_alerts: []

  - name: 'ConsumerLostData: records that went unread fire at once and clear after fifteen minutes'
    interval: 1m
    input_series:
      - series: 'quipu_group_unread_deleted_total{cluster="a",group="sms",job="quipu",instance="quipu-1"}'
        values: '0x5 40x40'
    alert_rule_test:
      - alertname: ConsumerLostData
        eval_time: 5m
        exp_alerts: []
      - alertname: ConsumerLostData
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              group: sms
            exp_annotations:
              summary: 'Records were deleted before group sms read them'
              description: 'In the last fifteen minutes, retention, compaction or a manual trim deleted about 40 records that group sms had not read. The group will never receive them.'
              runbook_url: https://quipu.example/docs/runbooks/ConsumerLostData.md
      - alertname: ConsumerLostData
        eval_time: 25m
        exp_alerts: []

  - name: 'ConsumerLostData: a count of long ago'
    interval: 1m
    input_series:
      - series: 'quipu_group_unread_deleted_total{cluster="a",group="sms",job="quipu",instance="quipu-1"}'
        values: '40x40'
    alert_rule_test:
      - alertname: ConsumerLostData
        eval_time: 20m
        exp_alerts: []

  - name: 'TransactionStuck: fires after fifteen minutes, continues at another coordinator, and clears'
    interval: 1m
    input_series:
      - series: 'quipu_transaction_oldest_seconds{cluster="a",shard="1",job="quipu",instance="quipu-1"}'
        values: '0+60x13 0x10'
      - series: 'quipu_transaction_oldest_seconds{cluster="a",shard="1",job="quipu",instance="quipu-2"}'
        values: '0x13 840+60x4 0x5'
      - series: 'quipu_transaction_oldest_seconds{cluster="b",shard="1",job="quipu",instance="quipu-1"}'
        values: '600x24'
    alert_rule_test:
      - alertname: TransactionStuck
        eval_time: 15m
        exp_alerts: []
      - alertname: TransactionStuck
        eval_time: 17m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: 'A transaction has been unfinished for 17m 0s'
              description: 'Until it ends, readers receive nothing after its first record in each of its partitions. quipu transaction list shows it.'
              runbook_url: https://quipu.example/docs/runbooks/TransactionStuck.md
      - alertname: TransactionStuck
        eval_time: 20m
        exp_alerts: []
