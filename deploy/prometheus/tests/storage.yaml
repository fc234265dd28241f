# promtool test rules storage.yaml: cases in which each alert must and must not fire.

rule_files:
  - ../../helm/quipu/files/rules.yaml

evaluation_interval: 1m

tests:
  - name: 'DiskLow: 14 % is free'
    interval: 1m
    input_series:
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '14e9x20'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100e9x200'
    alert_rule_test:
      - alertname: DiskLow
        eval_time: 4m
        exp_alerts: []
      - alertname: DiskLow
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
            exp_annotations:
              summary: '14% of the disk of node quipu-1 is free'
              description: 'Less than 15 % of the disk of node quipu-1 has been free for five minutes; now 14%.'
              runbook_url: https://quipu.example/docs/runbooks/DiskLow.md

  - name: 'DiskLow: 14 % of the disk of the journal is free'
    interval: 1m
    input_series:
      - series: 'quipu_journal_disk_free_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '14e9x20'
      - series: 'quipu_journal_disk_total_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100e9x200'
    alert_rule_test:
      - alertname: DiskLow
        eval_time: 4m
        exp_alerts: []
      - alertname: DiskLow
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
            exp_annotations:
              summary: '14% of the disk of node quipu-1 is free'
              description: 'Less than 15 % of the disk of node quipu-1 has been free for five minutes; now 14%.'
              runbook_url: https://quipu.example/docs/runbooks/DiskLow.md

  - name: 'DiskLow: 16 % is free'
    interval: 1m
    input_series:
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '16e9x20'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100e9x200'
    alert_rule_test:
      - alertname: DiskLow
        eval_time: 20m
        exp_alerts: []

  - name: 'DiskFillsSoon: 40 % is free and goes in two hours'
    interval: 1m
    input_series:
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '60e9-0.34e9x120'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100e9x200'
    alert_rule_test:
      - alertname: DiskFillsSoon
        eval_time: 50m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
              job: quipu
            exp_annotations:
              summary: 'The disk of node quipu-1 will be full within four hours'
              description: 'At the rate of the last hour, the disk of node quipu-1 will have no free space in four hours.'
              runbook_url: https://quipu.example/docs/runbooks/DiskFillsSoon.md

  - name: 'DiskFillsSoon: nothing grows; an hour of load on an empty disk; the growth is archived'
    interval: 1m
    input_series:
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-3"}'
        values: '60e9-0.34e9x120'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-3"}'
        values: '100e9x200'
      - series: 'quipu_archive_releasable_bytes{cluster="a",job="quipu",instance="quipu-3"}'
        values: '0+0.34e9x120'
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '40e9x120'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-1"}'
        values: '100e9x200'
      - series: 'quipu_disk_free_bytes{cluster="a",job="quipu",instance="quipu-2"}'
        values: '95e9-0.5e9x60'
      - series: 'quipu_disk_total_bytes{cluster="a",job="quipu",instance="quipu-2"}'
        values: '100e9x200'
    alert_rule_test:
      - alertname: DiskFillsSoon
        eval_time: 60m
        exp_alerts: []

  - name: 'WritesRefused: the disk is full: at once, and over when there is room'
    interval: 1m
    input_series:
      - series: 'quipu_node_storage_full{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0 1x5 0x5'
    alert_rule_test:
      - alertname: WritesRefused
        eval_time: 0m
        exp_alerts: []
      - alertname: WritesRefused
        eval_time: 1m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'Node quipu-1 rejects writes because its disk is full'
              description: 'The free disk space of node quipu-1 is below storage.min-free. The node rejects writes (STORAGE_FULL) and transfers its leaderships. Reads still work.'
              runbook_url: https://quipu.example/docs/runbooks/WritesRefused.md
      - alertname: WritesRefused
        eval_time: 8m
        exp_alerts: []

  - name: 'WritesRefused: there is room'
    interval: 1m
    input_series:
      - series: 'quipu_node_storage_full{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x10'
    alert_rule_test:
      - alertname: WritesRefused
        eval_time: 10m
        exp_alerts: []

  - name: 'FlushSlow: one of twenty flushes takes up to half a second'
    interval: 1m
    input_series:
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.1"}'
        values: '0+95x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.25"}'
        values: '0+95x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.5"}'
        values: '0+100x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="+Inf"}'
        values: '0+100x30'
    alert_rule_test:
      - alertname: FlushSlow
        eval_time: 4m
        exp_alerts: []
      - alertname: FlushSlow
        eval_time: 8m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'The p99 flush latency of node quipu-1 is 450ms'
              description: 'The p99 latency of journal flushes on node quipu-1 has been above 250 ms for five minutes. Every acknowledgement from the node waits for a flush.'
              runbook_url: https://quipu.example/docs/runbooks/FlushSlow.md

  - name: 'FlushSlow: flushes of ten milliseconds'
    interval: 1m
    input_series:
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.01"}'
        values: '0+100x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.25"}'
        values: '0+100x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="0.5"}'
        values: '0+100x30'
      - series: 'quipu_journal_flush_seconds_bucket{cluster="a",job="quipu",instance="quipu-1",le="+Inf"}'
        values: '0+100x30'
    alert_rule_test:
      - alertname: FlushSlow
        eval_time: 15m
        exp_alerts: []

  - name: 'DataCorrupt: a damaged place is told for an hour'
    interval: 1m
    input_series:
      - series: 'quipu_segment_corruptions_total{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x5 1x100'
    alert_rule_test:
      - alertname: DataCorrupt
        eval_time: 5m
        exp_alerts: []
      - alertname: DataCorrupt
        eval_time: 7m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'Node quipu-1 found damaged data'
              description: 'Node quipu-1 found 1 corruption(s) in its segments in the last hour. Corrupt data is not served and is replaced with a copy from another replica.'
              runbook_url: https://quipu.example/docs/runbooks/DataCorrupt.md
      - alertname: DataCorrupt
        eval_time: 90m
        exp_alerts: []

  - name: 'DataCorrupt: no damage'
    interval: 1m
    input_series:
      - series: 'quipu_segment_corruptions_total{cluster="a",job="quipu",instance="quipu-1"}'
        values: '0x100'
    alert_rule_test:
      - alertname: DataCorrupt
        eval_time: 70m
        exp_alerts: []

  - name: 'NodeRebuilding: replicas are missing for fifteen minutes'
    interval: 1m
    input_series:
      - series: 'quipu_node_rebuilding{cluster="a",job="quipu",instance="quipu-1"}'
        values: '6x30'
    alert_rule_test:
      - alertname: NodeRebuilding
        eval_time: 14m
        exp_alerts: []
      - alertname: NodeRebuilding
        eval_time: 16m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'Node quipu-1 is being rebuilt'
              description: 'Node quipu-1 lost its journal, and 6 of its replicas remain to be rebuilt.'
              runbook_url: https://quipu.example/docs/runbooks/NodeRebuilding.md

  - name: 'NodeRebuilding: a node that is rebuilt in ten minutes'
    interval: 1m
    input_series:
      - series: 'quipu_node_rebuilding{cluster="a",job="quipu",instance="quipu-1"}'
        values: '6x5 2x5 0x20'
    alert_rule_test:
      - alertname: NodeRebuilding
        eval_time: 14m
        exp_alerts: []
      - alertname: NodeRebuilding
        eval_time: 25m
        exp_alerts: []

  - name: 'ArchiveStalled: a lasting failure, but not a short one, and not for another problem'
    interval: 1m
    input_series:
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-1",kind="stalled"}'
        values: '1x10 0x10'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-2",kind="stalled"}'
        values: '0x3 1x3 0x13'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-3",kind="conflict"}'
        values: '1x20'
    alert_rule_test:
      - alertname: ArchiveStalled
        eval_time: 4m
        exp_alerts: []
      - alertname: ArchiveStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
              instance: quipu-1
            exp_annotations:
              summary: 'Archiving is stalled on node quipu-1'
              description: 'Uploads, releases or deletions have failed on node quipu-1 for five minutes, so its disk may fill. quipu doctor shows the cause.'
              runbook_url: https://quipu.example/docs/runbooks/ArchiveStalled.md
      - alertname: ArchiveStalled
        eval_time: 12m
        exp_alerts: []

  - name: 'ArchiveDamaged: one alert for all nodes, and not for another problem'
    interval: 1m
    input_series:
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-1",kind="damaged"}'
        values: '1x10 0x10'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-2",kind="damaged"}'
        values: '1x10 0x10'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-3",kind="stalled"}'
        values: '1x20'
    alert_rule_test:
      - alertname: ArchiveDamaged
        eval_time: 0m
        exp_alerts: []
      - alertname: ArchiveDamaged
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: critical
              cluster: a
            exp_annotations:
              summary: 'The archive has a missing or damaged object'
              description: 'Events that have left the disks cannot be read without it. quipu archive verify --thorough lists the objects.'
              runbook_url: https://quipu.example/docs/runbooks/ArchiveDamaged.md
      - alertname: ArchiveDamaged
        eval_time: 12m
        exp_alerts: []

  - name: 'ArchiveConflict: one alert for all nodes, and not for another problem'
    interval: 1m
    input_series:
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-1",kind="conflict"}'
        values: '1x10 0x10'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-2",kind="conflict"}'
        values: '1x10 0x10'
      - series: 'quipu_archive_problem{cluster="a",job="quipu",instance="quipu-3",kind="stalled"}'
        values: '1x20'
    alert_rule_test:
      - alertname: ArchiveConflict
        eval_time: 0m
        exp_alerts: []
      - alertname: ArchiveConflict
        eval_time: 2m
        exp_alerts:
          - exp_labels:
              component: quipu
              severity: warning
              cluster: a
            exp_annotations:
              summary: 'Another cluster may be using the archive'
              description: 'The archive has an unknown owner token, so nothing is deleted from it, and erasures wait. Stop any copy of this cluster.'
              runbook_url: https://quipu.example/docs/runbooks/ArchiveConflict.md
      - alertname: ArchiveConflict
        eval_time: 12m
        exp_alerts: []
