# promtool test rules canary.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'CanaryLost: an event that did not arrive'
    interval: 1m
    input_series:
      - series: 'quipu_canary_lost_total{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x5 2x20'
    alert_rule_test:
      - alertname: CanaryLost
        eval_time: 5m
        exp_alerts: []
      - alertname: CanaryLost
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: 'Acknowledged canary events were not read'
              description: '2 events of the canary were acknowledged and did not arrive at its reader in the last five minutes.'
              runbook_url: https://quipu.example/docs/runbooks/CanaryLost.md
      - alertname: CanaryLost
        eval_time: 15m
        exp_alerts: []

  - name: 'CanaryLost: all arrive'
    interval: 1m
    input_series:
      - series: 'quipu_canary_lost_total{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x20'
    alert_rule_test:
      - alertname: CanaryLost
        eval_time: 15m
        exp_alerts: []

  - name: 'CanarySlow: one of twenty takes up to two and a half seconds'
    interval: 1m
    input_series:
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.1"}'
        values: '0+95x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="1"}'
        values: '0+95x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="2.5"}'
        values: '0+100x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="+Inf"}'
        values: '0+100x30'
    alert_rule_test:
      - alertname: CanarySlow
        eval_time: 4m
        exp_alerts: []
      - alertname: CanarySlow
        eval_time: 8m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: 'The p99 end-to-end latency of canary events is 2.2s'
              description: 'The p99 end-to-end latency of canary events has been above one second for five minutes.'
              runbook_url: https://quipu.example/docs/runbooks/CanarySlow.md

  - name: 'CanarySlow: all within a tenth of a second'
    interval: 1m
    input_series:
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.1"}'
        values: '0+100x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="1"}'
        values: '0+100x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="2.5"}'
        values: '0+100x30'
      - series: 'quipu_canary_roundtrip_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="+Inf"}'
        values: '0+100x30'
    alert_rule_test:
      - alertname: CanarySlow
        eval_time: 15m
        exp_alerts: []
