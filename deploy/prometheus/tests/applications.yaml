# promtool test rules applications.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'PublishErrorRate: two of a hundred fail: a warning'
    interval: 1m
    input_series:
      - series: 'event_published_total{cluster="a",service="fees-service",topic="fees",instance="s-1"}'
        values: '0+100x20'
      - series: 'event_publish_errors_total{cluster="a",service="fees-service",topic="fees",error="TIMEOUT",instance="s-1"}'
        values: '0+2x20'
    alert_rule_test:
      - alertname: PublishErrorRate
        eval_time: 4m
        exp_alerts: []
      - alertname: PublishErrorRate
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to publish 2% of its events'
              description: 'More than 1 % of the events published by service fees-service have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
              runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md

  - name: 'PublishErrorRate: half fail: warning and critical'
    interval: 1m
    input_series:
      - series: 'event_published_total{cluster="a",service="fees-service",topic="fees",instance="s-1"}'
        values: '0+100x20'
      - series: 'event_publish_errors_total{cluster="a",service="fees-service",topic="fees",error="TIMEOUT",instance="s-1"}'
        values: '0+50x20'
    alert_rule_test:
      - alertname: PublishErrorRate
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to publish 50% of its events'
              description: 'More than 1 % of the events published by service fees-service have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
              runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to publish 50% of its events'
              description: 'More than 10 % of the events published by service fees-service have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
              runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md

  - name: 'PublishErrorRate: all fail, nothing is published: the ratio is shown as 100 %'
    interval: 1m
    input_series:
      - series: 'event_published_total{cluster="a",service="fees-service",topic="fees",instance="s-1"}'
        values: '0x20'
      - series: 'event_publish_errors_total{cluster="a",service="fees-service",topic="fees",error="TIMEOUT",instance="s-1"}'
        values: '0+50x20'
    alert_rule_test:
      - alertname: PublishErrorRate
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to publish 100% of its events'
              description: 'More than 1 % of the events published by service fees-service have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
              runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to publish 100% of its events'
              description: 'More than 10 % of the events published by service fees-service have failed for five minutes. An event counts as published when it is acknowledged, and as failed after all retries.'
              runbook_url: https://quipu.example/docs/runbooks/PublishErrorRate.md

  - name: 'PublishErrorRate: one of a hundred fails, none fails, nothing happens'
    interval: 1m
    input_series:
      - series: 'event_published_total{cluster="a",service="fees-service",topic="fees",instance="s-1"}'
        values: '0+100x20'
      - series: 'event_publish_errors_total{cluster="a",service="fees-service",topic="fees",error="TIMEOUT",instance="s-1"}'
        values: '0+1x20'
      - series: 'event_published_total{cluster="a",service="quiet",topic="fees"}'
        values: '0x20'
      - series: 'event_publish_errors_total{cluster="a",service="quiet",topic="fees",error="TIMEOUT"}'
        values: '0x20'
    alert_rule_test:
      - alertname: PublishErrorRate
        eval_time: 15m
        exp_alerts: []

  - name: 'ProcessingErrorRate: two of a hundred handlers fail'
    interval: 1m
    input_series:
      - series: 'event_consumed_total{cluster="a",service="fees-service",topic="fees",group="sms",instance="s-1"}'
        values: '0+100x20'
      - series: 'event_processing_errors_total{cluster="a",service="fees-service",topic="fees",group="sms",instance="s-1"}'
        values: '0+2x20'
    alert_rule_test:
      - alertname: ProcessingErrorRate
        eval_time: 4m
        exp_alerts: []
      - alertname: ProcessingErrorRate
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service fails to process 2% of its events'
              description: 'For five minutes, the handler of service fees-service has failed for more than 1 % of the events that it consumed.'
              runbook_url: https://quipu.example/docs/runbooks/ProcessingErrorRate.md

  - name: 'ProcessingErrorRate: one of a hundred handlers fails'
    interval: 1m
    input_series:
      - series: 'event_consumed_total{cluster="a",service="fees-service",topic="fees",group="sms",instance="s-1"}'
        values: '0+100x20'
      - series: 'event_processing_errors_total{cluster="a",service="fees-service",topic="fees",group="sms",instance="s-1"}'
        values: '0+1x20'
    alert_rule_test:
      - alertname: ProcessingErrorRate
        eval_time: 15m
        exp_alerts: []

  - name: 'DlqTooLarge: 101 dead letters, over the nodes that lead them'
    interval: 1m
    input_series:
      - series: 'quipu_dlq_messages{cluster="a",topic="fees.dlq",job="quipu",instance="quipu-1"}'
        values: '61x10'
      - series: 'quipu_dlq_messages{cluster="a",topic="fees.dlq",job="quipu",instance="quipu-2"}'
        values: '40x10'
    alert_rule_test:
      - alertname: DlqTooLarge
        eval_time: 0m
        exp_alerts: []
      - alertname: DlqTooLarge
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              topic: fees.dlq
            exp_annotations:
              summary: '101 open dead letters in fees.dlq'
              description: 'More than 100 events in topic fees.dlq could not be processed and must be redriven or discarded.'
              runbook_url: https://quipu.example/docs/runbooks/DlqTooLarge.md

  - name: 'DlqTooLarge: 100 dead letters'
    interval: 1m
    input_series:
      - series: 'quipu_dlq_messages{cluster="a",topic="fees.dlq",job="quipu",instance="quipu-1"}'
        values: '100x10'
    alert_rule_test:
      - alertname: DlqTooLarge
        eval_time: 10m
        exp_alerts: []

  - name: 'DlqGrowing: a dead letter is noted for fifteen minutes'
    interval: 1m
    input_series:
      - series: 'dlq_messages_total{cluster="a",service="fees-service",topic="fees"}'
        values: '0x5 3x40'
    alert_rule_test:
      - alertname: DlqGrowing
        eval_time: 5m
        exp_alerts: []
      - alertname: DlqGrowing
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: info
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Service fees-service is dead-lettering events'
              description: 'Service fees-service dead-lettered about 3 events in the last fifteen minutes.'
              runbook_url: https://quipu.example/docs/runbooks/DlqGrowing.md
      - alertname: DlqGrowing
        eval_time: 25m
        exp_alerts: []

  - name: 'DlqGrowing: no new dead letters'
    interval: 1m
    input_series:
      - series: 'dlq_messages_total{cluster="a",service="fees-service",topic="fees"}'
        values: '7x40'
    alert_rule_test:
      - alertname: DlqGrowing
        eval_time: 30m
        exp_alerts: []

  - name: 'CircuitOpen: open in one of two instances: a warning at once, critical after ten minutes, over when it closes'
    interval: 1m
    input_series:
      - series: 'circuit_breaker_state{cluster="a",service="fees-service",breaker="sms",instance="s-1"}'
        values: '0 0 1x15 2 0x10'
      - series: 'circuit_breaker_state{cluster="a",service="fees-service",breaker="sms",instance="s-2"}'
        values: '0x30'
    alert_rule_test:
      - alertname: CircuitOpen
        eval_time: 1m
        exp_alerts: []
      - alertname: CircuitOpen
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              breaker: sms
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Circuit breaker sms of fees-service is open'
              description: 'Circuit breaker sms is open in 1 instance(s) of service fees-service. Calls to the dependency are not attempted, and consumers that need it are paused.'
              runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md
      - alertname: CircuitOpen
        eval_time: 13m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              breaker: sms
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Circuit breaker sms of fees-service is open'
              description: 'Circuit breaker sms is open in 1 instance(s) of service fees-service. Calls to the dependency are not attempted, and consumers that need it are paused.'
              runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md
          - exp_labels:
              component: quipu
              severity: critical
              breaker: sms
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Circuit breaker sms of fees-service stays open'
              description: 'Circuit breaker sms has been open in 1 instance(s) of service fees-service for ten minutes. The dependency has not recovered.'
              runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md
      - alertname: CircuitOpen
        eval_time: 19m
        exp_alerts: []

  - name: 'CircuitOpen: trial calls that hang are no way out'
    interval: 1m
    input_series:
      - series: 'circuit_breaker_state{cluster="a",service="fees-service",breaker="sms",instance="s-1"}'
        values: '0 1 2 2 1 2 2 1 2 2 1 2 2 1 2 2 1 0x10'
    alert_rule_test:
      - alertname: CircuitOpen
        eval_time: 9m
        exp_alerts: []
      - alertname: CircuitOpen
        eval_time: 12m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              breaker: sms
              cluster: a
              service: fees-service
            exp_annotations:
              summary: 'Circuit breaker sms of fees-service stays open'
              description: 'Circuit breaker sms has been open in 1 instance(s) of service fees-service for ten minutes. The dependency has not recovered.'
              runbook_url: https://quipu.example/docs/runbooks/CircuitOpen.md
      - alertname: CircuitOpen
        eval_time: 20m
        exp_alerts: []

  - name: 'CircuitOpen: closed and half open'
    interval: 1m
    input_series:
      - series: 'circuit_breaker_state{cluster="a",service="fees-service",breaker="sms",instance="s-1"}'
        values: '0x5 2x20'
    alert_rule_test:
      - alertname: CircuitOpen
        eval_time: 3m
        exp_alerts: []
      - alertname: CircuitOpen
        eval_time: 20m
        exp_alerts: []
