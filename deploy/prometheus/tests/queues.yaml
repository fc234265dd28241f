# promtool test rules queues.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'QueueStalled: fires after five minutes above the limit'
    interval: 1m
    input_series:
      - series: 'quipu_queue_oldest_seconds{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '590x10 900x10'
    alert_rule_test:
      - alertname: QueueStalled
        eval_time: 14m
        exp_alerts: []
      - alertname: QueueStalled
        eval_time: 17m
        exp_alerts:
          - exp_labels: {component: quipu, severity: critical, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Queue billing of fees is not being received'
              description: 'A record in queue billing of topic fees has been ready for 15m 0s, and no receiver has taken it.'
              runbook_url: https://quipu.example/docs/runbooks/QueueStalled.md

  - name: 'QueueRecordOld: fires above an hour, and clears when the record is settled'
    interval: 1m
    input_series:
      - series: 'quipu_queue_unsettled_age_seconds{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '3000+60x20 0x5'
    alert_rule_test:
      - alertname: QueueRecordOld
        eval_time: 15m
        exp_alerts: []
      - alertname: QueueRecordOld
        eval_time: 17m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Queue billing of fees has an old record'
              description: 'A record in queue billing of topic fees has been due for 1h 7m 0s, and is not settled.'
              runbook_url: https://quipu.example/docs/runbooks/QueueRecordOld.md
      - alertname: QueueRecordOld
        eval_time: 22m
        exp_alerts: []

  - name: 'QueueStuck: ignores one failure, and keeps firing while the record is locked again'
    interval: 1m
    input_series:
      - series: 'quipu_queue_unstored_dead_letters{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '1 0x10 1 0 1x9 0 0 1'
    alert_rule_test:
      - alertname: QueueStuck
        eval_time: 11m
        exp_alerts: []
      - alertname: QueueStuck
        eval_time: 25m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Queue billing of fees cannot store dead letters'
              description: 'Failed records stay in queue billing of topic fees. With key order, they block the later records of their keys.'
              runbook_url: https://quipu.example/docs/runbooks/QueueStuck.md

  - name: 'QueueFull: a short time at the bound does not fire'
    interval: 1m
    input_series:
      - series: 'quipu_queue_full{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '1x3 0x3 2x10'
    alert_rule_test:
      - alertname: QueueFull
        eval_time: 3m
        exp_alerts: []
      - alertname: QueueFull
        eval_time: 15m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Queue billing of fees is full'
              description: 'In 2 of its partitions, queue billing of topic fees tracks as many unsettled records as it can. Later records wait in the log, even if they are due.'
              runbook_url: https://quipu.example/docs/runbooks/QueueFull.md

  - name: 'QueueLostData: fires immediately and clears after fifteen minutes'
    interval: 1m
    input_series:
      - series: 'quipu_queue_lost_total{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '0x30 40x40'
    alert_rule_test:
      - alertname: QueueLostData
        eval_time: 30m
        exp_alerts: []
      - alertname: QueueLostData
        eval_time: 32m
        exp_alerts:
          - exp_labels: {component: quipu, severity: critical, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Records of fees were deleted before queue billing settled them'
              description: 'In the last fifteen minutes, retention or a manual trim deleted about 40 records of topic fees that queue billing had not settled.'
              runbook_url: https://quipu.example/docs/runbooks/QueueLostData.md
      - alertname: QueueLostData
        eval_time: 50m
        exp_alerts: []

  - name: 'RetentionHeld: fires after five minutes and clears when the hold ends'
    interval: 1m
    input_series:
      - series: 'quipu_retention_urgent_holds{cluster="a",topic="fees",holder="billing",job="quipu",instance="quipu-1"}'
        values: '0x9 2x10 0x10'
    alert_rule_test:
      - alertname: RetentionHeld
        eval_time: 14m
        exp_alerts: []
      - alertname: RetentionHeld
        eval_time: 16m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: fees, holder: billing}
            exp_annotations:
              summary: 'The holder billing keeps retention from deleting records of fees'
              description: 'In 2 partitions of topic fees, the records that are kept for billing have doubled the size, or will be deleted within a day. `quipu doctor` names the queue or the stream.'
              runbook_url: https://quipu.example/docs/runbooks/RetentionHeld.md
      - alertname: RetentionHeld
        eval_time: 25m
        exp_alerts: []

  - name: 'QueueLostData: in the store of a flow, only for the queues of other services'
    interval: 1m
    input_series:
      - series: 'quipu_queue_lost_total{cluster="a",topic="flow.pay.events",queue="flow.pay.timer"}'
        values: '0x30 40x40'
      - series: 'quipu_queue_lost_total{cluster="a",topic="flow.pay.events",queue="audit"}'
        values: '0x30 40x40'
    alert_rule_test:
      - alertname: QueueLostData
        eval_time: 32m
        exp_alerts:
          - exp_labels: {component: quipu, severity: critical, cluster: a, topic: flow.pay.events, queue: audit}
            exp_annotations:
              summary: 'Records of flow.pay.events were deleted before queue audit settled them'
              description: 'In the last fifteen minutes, retention or a manual trim deleted about 40 records of topic flow.pay.events that queue audit had not settled.'
              runbook_url: https://quipu.example/docs/runbooks/QueueLostData.md

  - name: 'QueueLostData: a loss before the first scrape of a new leader'
    interval: 1m
    input_series:
      - series: 'quipu_queue_lost_total{cluster="a",topic="fees",queue="billing",job="quipu",instance="quipu-1"}'
        values: '_x30 40x40'
    alert_rule_test:
      - alertname: QueueLostData
        eval_time: 32m
        exp_alerts:
          - exp_labels: {component: quipu, severity: critical, cluster: a, topic: fees, queue: billing}
            exp_annotations:
              summary: 'Records of fees were deleted before queue billing settled them'
              description: 'In the last fifteen minutes, retention or a manual trim deleted about 40 records of topic fees that queue billing had not settled.'
              runbook_url: https://quipu.example/docs/runbooks/QueueLostData.md
      - alertname: QueueLostData
        eval_time: 50m
        exp_alerts: []
