# promtool test rules security.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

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

  - name: 'IssuerUnreachable: one node fails for long, another briefly'
    interval: 1m
    input_series:
      - series: 'quipu_issuers_failing{cluster="a",job="quipu",instance="quipu-1"}'
        values: '1x30'
      - series: 'quipu_issuers_failing{cluster="a",job="quipu",instance="quipu-2"}'
        values: '1x10 0x20'
    alert_rule_test:
      - alertname: IssuerUnreachable
        eval_time: 14m
        exp_alerts: []
      - alertname: IssuerUnreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              job: quipu
              instance: quipu-1
            exp_annotations:
              summary: 'Node quipu-1 cannot fetch the keys of a JWT issuer'
              description: 'Node quipu-1 has failed to fetch the keys of an issuer for 15 minutes. It stops accepting the JWTs of that issuer after 24 hours, or when it restarts.'
              runbook_url: https://quipu.example/docs/runbooks/IssuerUnreachable.md

  - name: 'AuthFailures: one a minute'
    interval: 1m
    input_series:
      - series: 'quipu_auth_failures_total{cluster="a",job="quipu",instance="quipu-1",mechanism="token",reason="revoked"}'
        values: '0+1x20'
    alert_rule_test:
      - alertname: AuthFailures
        eval_time: 15m
        exp_alerts: []

  - name: 'AuditLogFull: a full file on one node, lost records on another'
    interval: 1m
    input_series:
      - series: 'quipu_audit_full{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x10 1x10'
      - series: 'quipu_audit_lost_records_total{cluster="a",job="quipu",instance="quipu-2"}'
        values: '0x10 5x10'
    alert_rule_test:
      - alertname: AuditLogFull
        eval_time: 8m
        exp_alerts: []
      - alertname: AuditLogFull
        eval_time: 15m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'Node quipu-1 cannot store audit records'
              description: 'The audit file of node quipu-1 is full or cannot be written, or the node has lost audit records in the last ten minutes.'
              runbook_url: https://quipu.example/docs/runbooks/AuditLogFull.md
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              instance: quipu-2
            exp_annotations:
              summary: 'Node quipu-2 cannot store audit records'
              description: 'The audit file of node quipu-2 is full or cannot be written, or the node has lost audit records in the last ten minutes.'
              runbook_url: https://quipu.example/docs/runbooks/AuditLogFull.md

  - name: 'AuditLogStalled: not during an election, but after five minutes'
    interval: 1m
    input_series:
      - series: 'quipu_audit_stalled_seconds{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0+60x10'
    alert_rule_test:
      - alertname: AuditLogStalled
        eval_time: 4m
        exp_alerts: []
      - alertname: AuditLogStalled
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'The audit records of node quipu-1 do not reach their topic'
              description: 'Node quipu-1 has failed for five minutes to append its audit records to the topic __audit. They wait in its data directory.'
              runbook_url: https://quipu.example/docs/runbooks/AuditLogStalled.md
