# promtool test rules security.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../rules.yaml

evaluation_interval: 1m

tests:
  - name: 'CertExpiry: ten days left: a warning; one day: critical as well'
    interval: 1m
    input_series:
      - series: 'quipu_tls_cert_not_after_seconds{cluster="a",job="quipu",instance="quipu-1",listener="client"}'
        values: '864000x100'
      - series: 'quipu_tls_cert_not_after_seconds{cluster="a",job="quipu",instance="quipu-2",listener="peer"}'
        values: '86400x100'
    alert_rule_test:
      - alertname: CertExpiry
        eval_time: 30m
        exp_alerts: []
      - alertname: CertExpiry
        eval_time: 90m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              listener: client
            exp_annotations:
              summary: 'A certificate of node quipu-1 expires in 9d 22h 30m 0s'
              description: 'The certificate of listener client on node quipu-1 expires in 9d 22h 30m 0s.'
              runbook_url: https://quipu.example/docs/runbooks/CertExpiry.md
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-2
              listener: peer
            exp_annotations:
              summary: 'A certificate of node quipu-2 expires in 22h 30m 0s'
              description: 'The certificate of listener peer on node quipu-2 expires in 22h 30m 0s.'
              runbook_url: https://quipu.example/docs/runbooks/CertExpiry.md
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              instance: quipu-2
              listener: peer
            exp_annotations:
              summary: 'A certificate of node quipu-2 expires in 22h 30m 0s'
              description: 'The certificate of listener peer on node quipu-2 expires in 22h 30m 0s.'
              runbook_url: https://quipu.example/docs/runbooks/CertExpiry.md

  - name: 'CertExpiry: thirty days left'
    interval: 1m
    input_series:
      - series: 'quipu_tls_cert_not_after_seconds{cluster="a",job="quipu",instance="quipu-1",listener="client"}'
        values: '2592000x100'
    alert_rule_test:
      - alertname: CertExpiry
        eval_time: 90m
        exp_alerts: []

  - name: 'AuthFailures: two a second, over the nodes'
    interval: 1m
    input_series:
      - series: 'quipu_auth_failures_total{cluster="a",job="quipu",instance="quipu-1",mechanism="token",reason="revoked"}'
        values: '0+60x20'
      - series: 'quipu_auth_failures_total{cluster="a",job="quipu",instance="quipu-2",mechanism="token",reason="revoked"}'
        values: '0+60x20'
    alert_rule_test:
      - alertname: AuthFailures
        eval_time: 4m
        exp_alerts: []
      - alertname: AuthFailures
        eval_time: 9m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              mechanism: token
            exp_annotations:
              summary: '2 logins per second are failing (token)'
              description: 'More than one token login per second has failed for five minutes. The cause may be a service with an expired or revoked credential, or an attacker.'
              runbook_url: https://quipu.example/docs/runbooks/AuthFailures.md

  - name: 'AuthFailures: one a minute'
    interval: 1m
    input_series:
      - series: 'quipu_auth_failures_total{cluster="a",job="quipu",instance="quipu-1",mechanism="token",reason="revoked"}'
        values: '0+1x20'
    alert_rule_test:
      - alertname: AuthFailures
        eval_time: 15m
        exp_alerts: []
