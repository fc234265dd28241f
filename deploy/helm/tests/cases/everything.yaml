# Every option enabled.
nameOverride: events
clusterDomain: k8s.example.org
image:
  repository: registry.example.org/events/quipu
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  pullPolicy: Always
  pullSecrets: [registry]
config:
  node:
    worker-threads: 4
  cluster:
    name: prod
    shards-per-node: 8
    rebalance-after: 1h30m
  journal:
    file-bytes: 128MiB
  storage:
    min-free: 2GiB
    journal-entries-kept: 1000000
  limits:
    request-memory: 512MiB
  tls:
    reload-interval: 30s
  http:
    url: https://events.example.org/quipu
    hosts: quipu.example.org
    origins: [https://app.example.org, https://admin.example.org]
  console:
    read-only: true
    oidc-issuer: https://id.example.org/realms/staff
    oidc-client-id: quipu-console
  auth:
    client-certificate: required
  log:
    filter: info,quipu_consensus=debug
listeners:
  client: {port: 19192}
  peer: {port: 19292}
  metrics: {port: 19644}
service:
  type: LoadBalancer
  annotations:
    example.org/internal: "true"
storage:
  journal: {size: 16Gi, className: fast}
scaling:
  lowerReplication: true
terminationGracePeriodSeconds: 120
updateStrategy:
  partition: 2
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{key: disk, operator: In, values: [ssd]}]
nodeSelector:
  pool: events
tolerations:
  - {key: events, operator: Exists, effect: NoSchedule}
priorityClassName: high
serviceAccount:
  name: events
  annotations:
    example.org/role: events
networkPolicy:
  enabled: true
  clients:
    - namespaceSelector: {matchLabels: {team: fees}}
  monitoring:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
topology:
  topics:
    - {name: fees, partitions: 12, replication: 3, config: {retention-time: 90d, min-insync: "2"}}
    - {name: audit}
  policies:
    - {pattern: "court.*", config: {retention-time: 30d}}
  roles:
    - {name: clerk, allow: ["publish:fees"]}
  users:
    - {name: ana, roles: [clerk]}
monitoring:
  serviceMonitor:
    enabled: true
    labels: {release: prometheus}
    relabelings:
      - {targetLabel: team, replacement: events}
    metricRelabelings:
      - {action: drop, sourceLabels: [__name__], regex: process_threads}
  prometheusRule:
    enabled: true
    labels: {release: prometheus}
    runbooks: https://docs.example.org/quipu
  dashboards:
    enabled: true
    annotations: {grafana_folder: Quipu}
podTemplate:
  labels: {team: events}
  annotations: {example.org/owner: events}
hooks:
  labels: {team: events}
  annotations: {linkerd.io/inject: disabled}
commonLabels:
  app.kubernetes.io/part-of: shop
  cost-centre: "42"
extraEnv:
  - {name: RUST_BACKTRACE, value: "1"}
extraContainers:
  - {name: logger, image: "registry.example.org/logger:3.1", volumeMounts: [{name: more, mountPath: /more}]}
extraVolumes:
  - {name: more, emptyDir: {}}
extraVolumeMounts:
  - {name: more, mountPath: /more}
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata:
      name: '{{ include "quipu.fullname" . }}-more'
      namespace: '{{ .Release.Namespace }}'
    data:
      servers: '{{ include "quipu.servers" . }}'
tls:
  source: cert-manager
  certManager:
    issuerRef: {name: internal, kind: ClusterIssuer}
    duration: 4320h
    extraHosts: [events.example.org, 192.0.2.7, "2001:db8::7"]
http:
  port: 18080
  oidcSecret: quipu-oidc
schemaRegistry:
  enabled: true
  port: 18081
kafka:
  port: 19092
  external:
    enabled: true
    address: kafka-{ordinal}.example.org:9092
    containerPort: 19094
    annotations:
      external-dns.alpha.kubernetes.io/hostname: kafka-{ordinal}.example.org
archive:
  url: s3://acme-archive/quipu
  s3Secret: quipu-archive
  caConfigMap: internal-ca
backup:
  url: s3://acme/quipu
  exclude: ["logs.*"]
  keySecret: quipu-backup-key
  s3Secret: quipu-s3
  caConfigMap: internal-ca
  serviceAccountName: backup
rules:
  fees:
    topics: [fees]
    from: "@-1h"
    replicas: 2
    file: |
      - {when: FeePaid, if: event.data.amount > 100, then: [Audit]}
sinks:
  removed: null
  partner:
    file:
      sinks:
        - {name: partner, topics: [fees], webhook: {url: "https://partner.example", secret: "${KEY}"}}
    env:
      - {name: KEY, valueFrom: {secretKeyRef: {name: partner, key: key}}}
    allow: ["describe:schema.money"]
outbox:
  shop:
    postgres: {secret: shop}
    topics: [fees, shop.*]
    timeout: 30s
    keep: 7d
