# promtool test rules workflows.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'CompensationFailed: the first failure of a process, and a later one'
    interval: 1m
    input_series:
      - series: 'quipu_workflow_transitions_total{cluster="a",workflow="admission",state="COMPENSATION_FAILED"}'
        values: '_x6 1x20 2x5'
      - series: 'quipu_workflow_transitions_total{cluster="a",workflow="admission",state="COMPENSATED"}'
        values: '0+1x25'
    alert_rule_test:
      - alertname: CompensationFailed
        eval_time: 5m
        exp_alerts: []
      - alertname: CompensationFailed
        eval_time: 6m
        exp_alerts: &failed
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              workflow: admission
            exp_annotations:
              summary: 'Workflow admission could not be undone'
              description: '1 compensation(s) of workflow admission failed in the last five minutes. Its changes stay partly undone until an operator acts.'
              runbook_url: https://quipu.example/docs/runbooks/CompensationFailed.md
      - alertname: CompensationFailed
        eval_time: 15m
        exp_alerts: []
      - alertname: CompensationFailed
        eval_time: 28m
        exp_alerts: *failed

  - name: 'CompensationFailed: those that succeed'
    interval: 1m
    input_series:
      - series: 'quipu_workflow_transitions_total{cluster="a",workflow="admission",state="COMPENSATION_FAILED"}'
        values: '0x25'
      - series: 'quipu_workflow_transitions_total{cluster="a",workflow="admission",state="COMPENSATED"}'
        values: '0+1x25'
    alert_rule_test:
      - alertname: CompensationFailed
        eval_time: 15m
        exp_alerts: []

  - name: 'StreamsStuck: sums the leaders, and lasts until the last instance continues'
    interval: 1m
    input_series:
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="stuck",instance="quipu-1"}'
        values: '0x5 1x60 0x5'
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="stuck",instance="quipu-2"}'
        values: '0x5 2x60 0x5'
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="open",instance="quipu-1"}'
        values: '900x72'
    alert_rule_test:
      - alertname: StreamsStuck
        eval_time: 6m
        exp_alerts: []
      - alertname: StreamsStuck
        eval_time: 60m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: flow.pay.events}
            exp_annotations:
              summary: 'Instances in flow.pay.events wait for an operator'
              description: '3 instance(s) in flow.pay.events are paused or have a failed compensation. They continue only after an operator acts.'
              runbook_url: https://quipu.example/docs/runbooks/StreamsStuck.md
      - alertname: StreamsStuck
        eval_time: 68m
        exp_alerts: []

  - name: 'StreamsOverdue: sums the leaders, and lasts until the last instance continues'
    interval: 1m
    input_series:
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="overdue",instance="quipu-1"}'
        values: '0x5 1x60 0x5'
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="overdue",instance="quipu-2"}'
        values: '0x5 2x60 0x5'
      - series: 'quipu_streams{cluster="a",topic="flow.pay.events",phase="open",instance="quipu-1"}'
        values: '900x72'
    alert_rule_test:
      - alertname: StreamsOverdue
        eval_time: 6m
        exp_alerts: []
      - alertname: StreamsOverdue
        eval_time: 60m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: flow.pay.events}
            exp_annotations:
              summary: 'Instances in flow.pay.events are overdue'
              description: 'The next event of 3 instance(s) in flow.pay.events is more than five minutes late. A worker is missing or too slow, or a task is lost.'
              runbook_url: https://quipu.example/docs/runbooks/StreamsOverdue.md
      - alertname: StreamsOverdue
        eval_time: 68m
        exp_alerts: []

  - name: 'WorkflowStuck: only the queues of flows whose tasks keep waiting'
    interval: 1m
    input_series:
      - series: 'quipu_queue_oldest_seconds{cluster="a",topic="flow.admission.events",queue="flow.admission.bed"}'
        values: '0+60x20'
      - series: 'quipu_queue_oldest_seconds{cluster="a",topic="flow.admission.events",queue="flow.admission.timer"}'
        values: '0 90 0x20'
      - series: 'quipu_queue_oldest_seconds{cluster="a",topic="healthtech.workflow.events",queue="sms"}'
        values: '0+60x20'
    alert_rule_test:
      - alertname: WorkflowStuck
        eval_time: 6m
        exp_alerts: []
      - alertname: WorkflowStuck
        eval_time: 8m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, topic: flow.admission.events, queue: flow.admission.bed}
            exp_annotations:
              summary: 'Tasks of flow.admission.bed wait for a worker'
              description: 'No worker has this action, or all are busy. The instances that need it are stalled.'
              runbook_url: https://quipu.example/docs/runbooks/WorkflowStuck.md

  - name: 'RulesFailing: a failing rule and an invalid file'
    interval: 1m
    input_series:
      - series: 'rule_errors_total{cluster="a",service="tolls",rule="large"}'
        values: '0x5 1x10'
      - series: 'rules_file_invalid{cluster="a",service="fees"}'
        values: '0x5 1x10'
    alert_rule_test:
      - alertname: RulesFailing
        eval_time: 5m
        exp_alerts: []
      - alertname: RulesFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, service: tolls, rule: large}
            exp_annotations:
              summary: 'The rules of group tolls are failing'
              description: 'A rule has failed, or the file is invalid. The log of the process has the cause.'
              runbook_url: https://quipu.example/docs/runbooks/RulesFailing.md
          - exp_labels: {component: quipu, severity: warning, cluster: a, service: fees}
            exp_annotations:
              summary: 'The rules of group fees are failing'
              description: 'A rule has failed, or the file is invalid. The log of the process has the cause.'
              runbook_url: https://quipu.example/docs/runbooks/RulesFailing.md

  - name: 'IndexBehind: one node stays behind, and one catches up'
    interval: 1m
    input_series:
      - series: 'quipu_stream_index_lag{cluster="a",instance="quipu-1"}'
        values: '5000x20'
      - series: 'quipu_stream_index_lag{cluster="a",instance="quipu-2"}'
        values: '5000x5 20x15'
    alert_rule_test:
      - alertname: IndexBehind
        eval_time: 9m
        exp_alerts: []
      - alertname: IndexBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, instance: quipu-1}
            exp_annotations:
              summary: 'An index on quipu-1 is behind'
              description: 'Streams and delayed records wait in the partitions that this node leads and has not indexed.'
              runbook_url: https://quipu.example/docs/runbooks/IndexBehind.md

  - name: 'IndexBehind: the index of delays stays behind on one node'
    interval: 1m
    input_series:
      - series: 'quipu_delay_index_lag{cluster="a",instance="quipu-1"}'
        values: '2000000x20'
      - series: 'quipu_delay_index_lag{cluster="a",instance="quipu-2"}'
        values: '5000x20'
    alert_rule_test:
      - alertname: IndexBehind
        eval_time: 9m
        exp_alerts: []
      - alertname: IndexBehind
        eval_time: 11m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, instance: quipu-1}
            exp_annotations:
              summary: 'An index on quipu-1 is behind'
              description: 'Streams and delayed records wait in the partitions that this node leads and has not indexed.'
              runbook_url: https://quipu.example/docs/runbooks/IndexBehind.md

  - name: 'IndexBehind: one node keeps failing, and one fails once'
    interval: 1m
    input_series:
      - series: 'quipu_index_failures_total{cluster="a",instance="quipu-1"}'
        values: '0+240x20'
      - series: 'quipu_index_failures_total{cluster="a",instance="quipu-2"}'
        values: '0 1x19'
    alert_rule_test:
      - alertname: IndexBehind
        eval_time: 9m
        exp_alerts: []
      - alertname: IndexBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: {component: quipu, severity: warning, cluster: a, instance: quipu-1}
            exp_annotations:
              summary: 'An index on quipu-1 is behind'
              description: 'Streams and delayed records wait in the partitions that this node leads and has not indexed.'
              runbook_url: https://quipu.example/docs/runbooks/IndexBehind.md
