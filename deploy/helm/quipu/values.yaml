# Chart values. `cargo xtask deploy helm --update` generates the table in README.md from the comments
# in this file. values.schema.json rejects values that are not listed here.

# -- Overrides the chart name in object names. Cannot be changed after installation.
nameOverride: ""
# -- Overrides the release and chart name in object names. Cannot be changed after installation, because
# volume names and addresses contain it.
fullnameOverride: ""
# -- DNS domain of the Kubernetes cluster, used in the addresses of nodes.
clusterDomain: cluster.local

image:
  # -- Image name, including the registry if there is one.
  repository: quipu
  # -- Image tag. Defaults to the chart's appVersion.
  tag: ""
  # -- Image digest (`sha256:…`). Overrides the tag.
  digest: ""
  # -- Image pull policy.
  pullPolicy: IfNotPresent
  # -- Names of image pull secrets.
  pullSecrets: []

# -- Number of nodes: 1, or at least 3. An upgrade adds or decommissions nodes, and moves the replicas.
replicas: 3

scaling:
  # -- Timeout of the hooks that move replicas. Helm stops waiting for them at its own `--timeout`.
  timeoutSeconds: 3600
  # -- Allows a scale-down to fewer nodes than a topic has replicas, such as from 3 to 1.
  lowerReplication: false
  # -- Makes Kubernetes 1.30 and later reject a scale-down without hooks. Set it to false if you may not create
  # a ValidatingAdmissionPolicy, which is cluster-wide.
  admissionPolicy: true

# -- Lets only the first installation form a cluster; see "After the loss of all volumes". Set it to false
# only if an init container cannot reach the Kubernetes API.
formOnce: true

# -- Stops all pods and keeps their volumes.
stopped: false
# -- Keeps a new cluster empty for a restore: applies no topology, runs no rules, sinks, relays or scheduled
# backups, and lets the backup job log in as `admin`.
restoring: false
maintenance:
  # -- Ordinals of the pods whose volumes a maintenance pod mounts at `/volumes/ORDINAL` while `stopped` is set.
  volumes: []
  # -- An image with `sh` and `tar`, for the container `tools` of the maintenance pod.
  toolsImage: ""

# -- Node settings by section and key, as in docs/reference/config.md: `{storage: {min-free: 2GiB}}`.
# Settings that the chart manages (IDs, addresses, directories, certificates) are rejected.
config: {}

rack:
  # -- Label of a pod's machine whose value is the node's rack; see "Zones". Set it to `""` if you may not
  # create a ClusterRole.
  nodeLabel: topology.kubernetes.io/zone
  # -- Pod label whose value is the node's rack if `nodeLabel` is empty. Kubernetes 1.35 and later sets the
  # default label to the zone.
  podLabel: topology.kubernetes.io/zone
  # -- Racks of all pods by ordinal, such as `{"1": zone-a}`. Overrides the labels.
  byOrdinal: {}

listeners:
  # -- Bind address of all listeners: `0.0.0.0`, or `::` where pods have IPv6 addresses.
  bindAddress: 0.0.0.0
  client:
    # -- Port for clients (gRPC).
    port: 9192
  peer:
    # -- Port for peers. Cannot be changed after installation.
    port: 9292
  metrics:
    # -- Port for metrics and health (HTTP).
    port: 9644

service:
  # -- Type of the bootstrap service, to which clients connect first.
  type: ClusterIP
  # -- Annotations of the bootstrap service.
  annotations: {}
  # -- Node port of the bootstrap service, for type NodePort.
  nodePort: null

external:
  # -- Exposes the cluster outside Kubernetes with one service per pod. A node advertises only one client
  # address, so clients inside Kubernetes also use the external addresses.
  enabled: false
  # -- Type of the per-pod services.
  type: LoadBalancer
  # -- Advertised host:port of each pod, in ordinal order. A change restarts the pods, so list future pods too.
  addresses: []
  # -- Node ports in ordinal order, for type NodePort.
  nodePorts: []
  # -- Annotations of the services.
  annotations: {}

kafka:
  # -- Opens a port for Kafka clients on every pod and on the bootstrap service. It has the TLS and logins
  # of the client port.
  enabled: true
  # -- Port for Kafka clients inside Kubernetes.
  port: 9092
  external:
    # -- Opens a second Kafka port for clients outside Kubernetes, with one service per pod.
    enabled: false
    # -- Type of the per-pod services. With NodePort, the port in `address` is the node port.
    type: LoadBalancer
    # -- Advertised host:port of each pod, in which `{ordinal}` stands for the pod's ordinal:
    # `kafka-{ordinal}.example.org:9092`.
    address: ""
    # -- Port on which the pods listen for these clients.
    containerPort: 9094
    # -- Annotations of the services. `{ordinal}` is replaced here too.
    annotations: {}

http:
  # -- Opens the port of the console and the HTTP API on every pod and on the bootstrap service. It has the
  # TLS and the logins of the client port. Its settings are in `config.http` and `config.console`.
  enabled: true
  # -- Port of the console and the HTTP API.
  port: 8080
  # -- Secret whose key `client-secret` is the console's client secret at the OpenID provider. It is mounted
  # at `/etc/quipu-oidc`.
  oidcSecret: ""

schemaRegistry:
  # -- Opens the schema registry's HTTP port on every pod and on the bootstrap service. It has the TLS of
  # the client port, and its clients log in with tokens.
  enabled: false
  # -- Port of the schema registry.
  port: 8081

storage:
  # -- Size of a node's volume; see "Grow the volumes".
  size: 20Gi
  # -- Storage class. Defaults to the cluster's default class. Prefer local SSDs, because Quipu replicates the data itself.
  className: ""
  # -- Access modes of the volume.
  accessModes: [ReadWriteOnce]
  # -- Annotations of the volume claims.
  annotations: {}
  journal:
    # -- Size of a second volume for each node's journal, such as `10Gi`. Empty keeps the journal on the first
    # volume. Cannot be added or removed after installation; see "A volume for the journal".
    size: ""
    # -- Storage class of that volume. Defaults to `storage.className`.
    className: ""

# -- CPU and memory of a node. The memory must cover requests (`limits.request-memory`), the journal tail
# cache and the state tables.
resources:
  requests:
    cpu: "1"
    memory: 1Gi
  limits:
    memory: 2Gi

probes:
  startup:
    # -- Interval between startup probes. The node responds before it replays the journal, so a long recovery
    # does not cause a restart.
    periodSeconds: 1
    # -- Failures after which the container is restarted.
    failureThreshold: 120
    # -- Timeout of a probe.
    timeoutSeconds: 2
  liveness:
    # -- Interval between probes of `/health/live`.
    periodSeconds: 30
    # -- Failures after which the container is restarted.
    failureThreshold: 3
    # -- Timeout of a probe.
    timeoutSeconds: 5
  readiness:
    # -- Interval between probes of `/health/ready`.
    periodSeconds: 1
    # -- Failures after which the pod gets no new clients.
    failureThreshold: 10
    # -- Timeout of a probe.
    timeoutSeconds: 3

# -- How long a stopping pod may keep serving because a shard needs it for a majority. The last 30 seconds
# are for the shutdown.
terminationGracePeriodSeconds: 3600
# -- A pod must be ready for this long before the next one is restarted.
minReadySeconds: 0

updateStrategy:
  # -- `RollingUpdate`, or `OnDelete` to restart pods manually.
  type: RollingUpdate
  # -- Only pods with this ordinal or higher are updated. Use it for a canary rollout.
  partition: 0

pdb:
  # -- Creates a PodDisruptionBudget, so that draining Kubernetes nodes evicts only one pod at a time.
  enabled: true
  # -- Number of pods that may be unavailable. More than one can cause the loss of a quorum.
  maxUnavailable: 1
  # -- Whether pods that are not ready may be evicted regardless of the budget.
  unhealthyPodEvictionPolicy: AlwaysAllow

# -- Schedules pods on different machines: `hard` (required), `soft` (preferred), `none`.
antiAffinity: hard
topologySpread:
  # -- Node label across whose values pods are spread evenly. Empty disables spreading.
  key: topology.kubernetes.io/zone
  # -- Maximum difference in the number of pods between those values.
  maxSkew: 1
  # -- Action if the constraint cannot be met: `ScheduleAnyway` or `DoNotSchedule`.
  whenUnsatisfiable: ScheduleAnyway
# -- Labels that Kubernetes nodes must have.
nodeSelector: {}
# -- Taints that pods tolerate.
tolerations: []
# -- Overrides the affinity generated from `antiAffinity`. Select `app.kubernetes.io/component: node` in a
# rule for pods, or it also repels the hooks.
affinity: {}
# -- Priority class of the pods.
priorityClassName: ""

# -- Security context of the pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# -- Security context of the containers.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

serviceAccount:
  # -- Creates a service account for the pods; only the nodes' init container gets its token.
  create: true
  # -- Name of the service account. Defaults to the release's name. If `create` is false, it must already exist, and not be `default`.
  name: ""
  # -- Annotations of the service account.
  annotations: {}

networkPolicy:
  # -- Creates a NetworkPolicy that admits only peers, clients and monitoring.
  enabled: false
  # -- NetworkPolicy peers that may reach the client port, the Kafka ports, the console and the schema registry. If empty, every pod in the release's namespace may.
  clients: []
  # -- NetworkPolicy peers that may reach the metrics port. If empty, any source may. Pods of this release always may.
  monitoring: []

topology:
  # -- Version of the format. The keys of `topology` are those of a file for `quipu cluster apply`. A hook
  # applies them after each install and upgrade. Of the removed items, only users and user groups are deleted.
  apiVersion: quipu/v1
  # -- Pattern for the names of new topics. Empty removes the rule, and null leaves it unchanged.
  topicNameRule: null
  # -- Topics to create: `{name, partitions, replication, config, queues}`.
  topics: []
  # -- Aliases to create: `{name, topics}`.
  aliases: []
  # -- Policies to create: `{pattern, config}`.
  policies: []
  # -- Roles to create: `{name, allow, deny}`.
  roles: []
  # -- Users to create: `{name, roles}`.
  users: []
  # -- Quotas to set: `user`, `tenant` or `default`, with `{publish, fetch, requests, connections}`.
  quotas: []
  # -- Issuers of JWTs to create: `{name, iss, audiences, …}`.
  issuers: []
  # -- User groups to create: `{name, roles}`.
  groups: []
  # -- Timeout of the topology hook.
  timeoutSeconds: 600

# -- Files of rules by name: `{file, topics, group, from}`; see "Rules, sinks and the outbox relay".
rules: {}
# -- Files of sinks by name: `{file}`.
sinks: {}
# -- Outbox relays by name: `{postgres, topics, timeout, keep}`.
outbox: {}

archive:
  # -- Where topics with `archive=on` keep their events: `s3://BUCKET/PREFIX`, or `/archive` with `volumeClaim`.
  url: ""
  # -- Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and `AWS_REGION` or `AWS_ENDPOINT_URL`. For an IAM role, use `serviceAccount.annotations` instead.
  s3Secret: ""
  # -- ConfigMap whose `ca.crt` has the CA of the S3 server, if that is not a public one. The nodes trust it like a public CA.
  caConfigMap: ""
  # -- Existing `ReadWriteMany` volume claim that every node mounts at `/archive`.
  volumeClaim: ""

backup:
  # -- Where a CronJob stores backups: `s3://BUCKET/PREFIX`, or `/backup` with `volumeClaim`. Empty creates no CronJob.
  url: ""
  # -- When backups start, as a cron expression in UTC.
  schedule: "0 * * * *"
  # -- Starts no backups.
  suspend: false
  # -- How long every backup is kept. Empty never deletes one.
  keep: 7d
  # -- Number of days for which one backup per day is kept.
  keepDaily: 30
  # -- Patterns of topics whose events and positions are not saved.
  exclude: []
  # -- Secret whose `backup.key` is the file from `quipu backup keygen`. Required with `url`, unless `unencrypted` is set.
  keySecret: ""
  # -- Writes backups without a key. Anyone with access to the location can read and forge them.
  unencrypted: false
  # -- Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and `AWS_REGION` or `AWS_ENDPOINT_URL`.
  s3Secret: ""
  # -- ConfigMap whose `ca.crt` has the CA of the S3 server, if that is not a public one.
  caConfigMap: ""
  # -- Existing service account of the job, for example one with an IAM role. Empty uses that of the nodes.
  serviceAccountName: ""
  # -- Existing volume claim that is mounted at `/backup`.
  volumeClaim: ""
  # -- Lets the job log in as `admin`, to restore a topic. Otherwise it may only back up.
  admin: false
  # -- Timeout of a backup. The next one continues with what was uploaded.
  timeoutSeconds: 21600
  # -- Time without a new backup after which the PrometheusRule fires BackupOverdue. It must exceed the schedule's interval.
  overdue: 3h
  # -- CPU and memory of the job.
  resources:
    requests: {cpu: 100m, memory: 512Mi}
    limits: {memory: 1Gi}

monitoring:
  serviceMonitor:
    # -- Creates a ServiceMonitor for the nodes, and a PodMonitor for rules, sinks and relays.
    enabled: false
    # -- Labels by which the operator selects the ServiceMonitor.
    labels: {}
    # -- Scrape interval.
    interval: 15s
    # -- Timeout of a scrape.
    scrapeTimeout: 10s
    # -- Additional relabelings.
    relabelings: []
    # -- Relabelings of metrics.
    metricRelabelings: []
  prometheusRule:
    # -- Creates a PrometheusRule with the alerts.
    enabled: false
    # -- Labels by which the operator selects the PrometheusRule.
    labels: {}
    # -- URL at which docs/ is published, for the runbook links of alerts. If empty, the URLs in the rules are kept.
    runbooks: ""
  dashboards:
    # -- Dashboards as config maps, for Grafana's sidecar.
    enabled: false
    # -- Labels by which the sidecar finds them.
    labels:
      grafana_dashboard: "1"
    # -- Annotations, for example the folder.
    annotations: {}

tls:
  # -- Where the certificates come from: `cert-manager`, or `secret` for Secrets that you create.
  # Turns on TLS and logins. Required unless `insecure` is set.
  source: ""
  # -- Secret with the nodes' `tls.crt`, `tls.key` and `ca.crt`. Defaults to `<full name>-tls`.
  nodeSecret: ""
  # -- Secret with the same three files for the user `admin`. Defaults to `<full name>-admin`.
  adminSecret: ""
  certManager:
    # -- An existing issuer: `{name, kind, group}`. It must issue URI names and client certificates,
    # and provide `ca.crt`. If empty, the chart creates a CA for this release.
    issuerRef: {}
    # -- Lifetime of the certificates. cert-manager renews them after two thirds of it. Below 42
    # days, the alert CertExpiry fires before each renewal.
    duration: 2160h
    # -- Additional DNS names and IP addresses of the nodes' certificate, such as a load balancer's.
    extraHosts: []
# -- Does not require TLS and logins: any client that reaches a pod can read and delete all data.
insecure: false

podTemplate:
  # -- Labels of the pods.
  labels: {}
  # -- Annotations of the pods.
  annotations: {}
hooks:
  # -- Labels of the pods of hooks and backups.
  labels: {}
  # -- Annotations of the pods of hooks and backups, for example to keep out a sidecar that would never exit.
  annotations: {}
  # -- CPU and memory of a hook's container, of the containers `login`, and of the maintenance pod's `tools`.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {cpu: 500m, memory: 128Mi}
# -- Labels of all objects.
commonLabels: {}
# -- Environment variables of the nodes.
extraEnv: []
# -- Sidecar containers.
extraContainers: []
# -- Additional volumes.
extraVolumes: []
# -- Additional volume mounts of the node's container.
extraVolumeMounts: []
# -- Additional objects, rendered as templates.
extraObjects: []
