# NOTES.txt
Quipu 0.1.0: 3 node(s) in namespace events.

Wait for the rollout and check the cluster:
  kubectl -n events rollout status statefulset/quipu-events
  kubectl -n events exec quipu-events-1 -- quipu cluster health
  kubectl -n events exec quipu-events-1 -- quipu node list

Create a topic, write, read:
  kubectl -n events exec quipu-events-1 -- quipu topic create fees --partitions 6
  kubectl -n events exec quipu-events-1 -- quipu pub fees '{"amount":120}'
  kubectl -n events exec quipu-events-1 -- quipu sub fees --from start -n 1

Clients inside Kubernetes connect to:
  quipus://quipu-events.events.svc.k8s.example.org:19192

Open the console:
  https://events.example.org/quipu
Log in with the token from:
  kubectl -n events exec quipu-events-1 -- quipu access login

The schema registry is at:
  https://quipu-events.events.svc.k8s.example.org:18081

Kafka clients inside Kubernetes bootstrap from:
  quipu-events.events.svc.k8s.example.org:19092
Kafka clients outside Kubernetes bootstrap from:
  kafka-1.example.org:9092,kafka-2.example.org:9092,kafka-3.example.org:9092
They need ca.crt, security.protocol=SASL_SSL and the mechanism PLAIN. The password is a token of the user.
If an earlier release created the cluster, first run:
  kubectl -n events exec quipu-events-1 -- quipu cluster upgrade finalize --yes

Metrics and health of a node:
  kubectl -n events port-forward quipu-events-1 19644
  curl http://127.0.0.1:19644/health/cluster

Commands in the pods log in as admin. To log in as admin elsewhere, copy its certificate:
  (umask 077; mkdir -p admin; for file in ca.crt tls.crt tls.key; do
    kubectl -n events get secret quipu-events-admin -o go-template="{{index .data \"$file\" | base64decode}}" > admin/$file
  done)
  quipu context add quipu-events quipus://quipu-events.events.svc.k8s.example.org:19192 --tls-ca admin/ca.crt --tls-cert admin/tls.crt --tls-key admin/tls.key
cert-manager renews the Secret but not your copy, which expires within 4320h.

An application needs ca.crt, a role and a token:
  kubectl -n events exec quipu-events-1 -- quipu role set fees --allow publish:fees
  kubectl -n events exec quipu-events-1 -- quipu user set fees-service --role fees
  kubectl -n events exec quipu-events-1 -- quipu token create --for fees-service

# admissionpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quipu-events.events.scale-down
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        scope: Namespaced
  matchConditions:
    - name: this-release
      expression: object.metadata.namespace == 'events' && object.metadata.name == 'quipu-events'
  validations:
    # The chart writes the number into the annotation, after its own checks. `kubectl scale` cannot.
    # A scale to zero has no replicas field.
    - expression: >-
        (has(object.spec.replicas) ? object.spec.replicas : 0) >=
        (has(oldObject.spec.replicas) ? oldObject.spec.replicas : 0) ||
        (has(object.metadata.annotations) && 'quipu/replicas' in object.metadata.annotations &&
        has(object.spec.replicas) &&
        object.metadata.annotations['quipu/replicas'] == string(object.spec.replicas))
      message: >-
        pods can be removed only after their nodes are decommissioned: use helm upgrade, which
        checks it
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: quipu-events.events.scale-down
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  policyName: quipu-events.events.scale-down
  validationActions: [Deny]
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: events

# certificates.yaml
# All pods share this certificate, because a StatefulSet mounts the same Secret into each of them.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-events-nodes
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  secretName: quipu-events-tls
  commonName: quipu-events
  uris:
    - spiffe://prod/node
  dnsNames:
    - '*.quipu-events-headless.events.svc.k8s.example.org'
    - quipu-events.events.svc.k8s.example.org
    - quipu-events.events.svc
    - quipu-events.events
    - quipu-events
    - kafka-1.example.org
    - kafka-2.example.org
    - kafka-3.example.org
    - events.example.org
  ipAddresses:
    - 192.0.2.7
    - 2001:db8::7
  # A node is also a client of the other nodes.
  usages: [digital signature, server auth, client auth]
  duration: 4320h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: ClusterIssuer
    name: internal
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-events-admin
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  secretName: quipu-events-admin
  commonName: admin
  uris:
    - spiffe://prod/user/admin
  usages: [digital signature, client auth]
  duration: 4320h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: ClusterIssuer
    name: internal

# configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
data:
  quipu-events-1.toml: |
    [node]
    id = 1
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    worker-threads = "4"
    
    [cluster]
    bootstrap = [
      "1@quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292",
      "2@quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292",
      "3@quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292",
    ]
    name = "prod"
    rebalance-after = "10m"
    shards-per-node = "8"
    
    [listeners]
    client = "0.0.0.0:19192"
    client-advertise = "quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192"
    peer = "0.0.0.0:19292"
    metrics = "0.0.0.0:19644"
    kafka = "0.0.0.0:19092"
    kafka-advertise = "quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19092"
    kafka-external = "0.0.0.0:19094"
    kafka-external-advertise = "kafka-1.example.org:9092"
    http = "0.0.0.0:18080"
    schema-registry = "0.0.0.0:18081"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://prod/node"
    reload-interval = "30s"
    
    [auth]
    client-certificate = "required"
    
    [console]
    oidc-client-id = "quipu-console"
    oidc-issuer = "https://id.example.org/realms/staff"
    read-only = "true"
    
    [http]
    hosts = "quipu.example.org"
    origins = "https://app.example.org,https://admin.example.org"
    url = "https://events.example.org/quipu"
    
    [journal]
    file-bytes = "128MiB"
    
    [limits]
    request-memory = "512MiB"
    
    [log]
    filter = "info,quipu_consensus=debug"
    
    [storage]
    journal-entries-kept = "1000000"
    min-free = "2GiB"
    
  quipu-events-2.toml: |
    [node]
    id = 2
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    worker-threads = "4"
    
    [cluster]
    bootstrap = [
      "1@quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292",
      "2@quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292",
      "3@quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292",
    ]
    name = "prod"
    rebalance-after = "10m"
    shards-per-node = "8"
    
    [listeners]
    client = "0.0.0.0:19192"
    client-advertise = "quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192"
    peer = "0.0.0.0:19292"
    metrics = "0.0.0.0:19644"
    kafka = "0.0.0.0:19092"
    kafka-advertise = "quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19092"
    kafka-external = "0.0.0.0:19094"
    kafka-external-advertise = "kafka-2.example.org:9092"
    http = "0.0.0.0:18080"
    schema-registry = "0.0.0.0:18081"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://prod/node"
    reload-interval = "30s"
    
    [auth]
    client-certificate = "required"
    
    [console]
    oidc-client-id = "quipu-console"
    oidc-issuer = "https://id.example.org/realms/staff"
    read-only = "true"
    
    [http]
    hosts = "quipu.example.org"
    origins = "https://app.example.org,https://admin.example.org"
    url = "https://events.example.org/quipu"
    
    [journal]
    file-bytes = "128MiB"
    
    [limits]
    request-memory = "512MiB"
    
    [log]
    filter = "info,quipu_consensus=debug"
    
    [storage]
    journal-entries-kept = "1000000"
    min-free = "2GiB"
    
  quipu-events-3.toml: |
    [node]
    id = 3
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    worker-threads = "4"
    
    [cluster]
    bootstrap = [
      "1@quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292",
      "2@quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292",
      "3@quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292",
    ]
    name = "prod"
    rebalance-after = "10m"
    shards-per-node = "8"
    
    [listeners]
    client = "0.0.0.0:19192"
    client-advertise = "quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192"
    peer = "0.0.0.0:19292"
    metrics = "0.0.0.0:19644"
    kafka = "0.0.0.0:19092"
    kafka-advertise = "quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19092"
    kafka-external = "0.0.0.0:19094"
    kafka-external-advertise = "kafka-3.example.org:9092"
    http = "0.0.0.0:18080"
    schema-registry = "0.0.0.0:18081"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://prod/node"
    reload-interval = "30s"
    
    [auth]
    client-certificate = "required"
    
    [console]
    oidc-client-id = "quipu-console"
    oidc-issuer = "https://id.example.org/realms/staff"
    read-only = "true"
    
    [http]
    hosts = "quipu.example.org"
    origins = "https://app.example.org,https://admin.example.org"
    url = "https://events.example.org/quipu"
    
    [journal]
    file-bytes = "128MiB"
    
    [limits]
    request-memory = "512MiB"
    
    [log]
    filter = "info,quipu_consensus=debug"
    
    [storage]
    journal-entries-kept = "1000000"
    min-free = "2GiB"

# extra.yaml
---
apiVersion: v1
data:
  servers: 'quipu-events.events.svc.k8s.example.org:19192'
kind: ConfigMap
metadata:
  name: 'quipu-events-more'
  namespace: 'events'

# monitoring.yaml
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: events
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: nodes
  namespaceSelector:
    matchNames: [events]
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      scrapeTimeout: 10s
      relabelings:
        # The names that alerts and dashboards use.
        - targetLabel: job
          replacement: quipu
        - targetLabel: cluster
          replacement: events/quipu-events
        - sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
        - replacement: events
          targetLabel: team
      metricRelabelings:
        - action: drop
          regex: process_threads
          sourceLabels:
          - __name__
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
    release: prometheus
spec:
  groups:
    - name: quipu
      rules:
        - alert: NodeDown
          expr: up{job="quipu"} == 0 or absent(up{job="quipu"})
          for: 2m
          labels:
            severity: critical
          annotations:
            runbook_url: https://docs.example.org/quipu/runbooks/NodeDown
            summary: "node {{ $labels.node }} does not answer"
  
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu-events-dashboard-overview
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
    grafana_dashboard: "1"
  annotations:
    grafana_folder: Quipu
data:
  overview.json: |
    {"title": "Quipu: overview", "panels": [{"title": "nodes", "legend": "{{node}}"}]}

# networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: events
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    # Nodes, and the hooks of this release.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: events
              app.kubernetes.io/instance: quipu
      ports:
        - port: client
        - port: peer
        - port: metrics
    - ports:
        - port: client
        - port: kafka
        - port: kafka-external
        - port: http
        - port: schema-registry
      from:
        - namespaceSelector:
            matchLabels:
              team: fees
    - ports:
        - port: metrics
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring

# pdb.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: events
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: node

# serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    example.org/role: events
automountServiceAccountToken: false

# services.yaml
# DNS names for all pods, ready or not, because nodes connect to each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-headless
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 19192
      targetPort: client
      appProtocol: tls
    - name: peer
      port: 19292
      targetPort: peer
      appProtocol: tls
    - name: metrics
      port: 19644
      targetPort: metrics
      appProtocol: http
    - name: kafka
      port: 19092
      targetPort: kafka
---
# The bootstrap service. After the first request, clients connect to the nodes by name.
apiVersion: v1
kind: Service
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: client
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    example.org/internal: "true"
spec:
  type: LoadBalancer
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 19192
      targetPort: client
      appProtocol: tls
    - name: kafka
      port: 19092
      targetPort: kafka
    - name: http
      port: 18080
      targetPort: http
      appProtocol: https
    - name: schema-registry
      port: 18081
      targetPort: schema-registry
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-1-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    external-dns.alpha.kubernetes.io/hostname: "kafka-1.example.org"
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-events-1
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka-external
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-2-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    external-dns.alpha.kubernetes.io/hostname: "kafka-2.example.org"
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-events-2
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka-external
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-3-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    external-dns.alpha.kubernetes.io/hostname: "kafka-3.example.org"
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-events-3
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka-external

# statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quipu-events
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    # The admission policy compares replicas with this value, so only the chart can scale down.
    quipu/replicas: "3"
spec:
  replicas: 3
  serviceName: quipu-events-headless
  # Pods must start together: the first pod cannot become ready without a quorum.
  podManagementPolicy: Parallel
  # Pod n is node n: ids begin at 1.
  ordinals:
    start: 1
  minReadySeconds: 15
  revisionHistoryLimit: 5
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 2
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: events
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: events
        app.kubernetes.io/instance: quipu
        app.kubernetes.io/component: node
        cost-centre: "42"
        team: events
      annotations:
        checksum/config: 9ec9725a8e461a81b5150a19448c9ec734ef6c42eae54725f4d282210bf50244
        kubectl.kubernetes.io/default-container: quipu
        example.org/owner: events
    spec:
      serviceAccountName: events
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets:
        - name: registry
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      priorityClassName: high
      nodeSelector:
        pool: events
      tolerations:
        - effect: NoSchedule
          key: events
          operator: Exists
      terminationGracePeriodSeconds: 120
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: events
              app.kubernetes.io/instance: quipu
              app.kubernetes.io/component: node
      containers:
        - name: quipu
          image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
          command: [/usr/bin/quipu]
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Each pod has a file of its own: node ids may differ from ordinals.
            - name: QUIPU_CONFIG
              value: /etc/quipu/$(POD_NAME).toml
            # For `kubectl exec … -- quipu node list`.
            - name: QUIPU_SERVERS
              value: $(POD_NAME).quipu-events-headless.events.svc.k8s.example.org:19192
            - name: HOME
              value: /tmp
            - name: QUIPU_TLS_CA
              value: /etc/quipu-admin/ca.crt
            - name: QUIPU_TLS_CERT
              value: /etc/quipu-admin/tls.crt
            - name: QUIPU_TLS_KEY
              value: /etc/quipu-admin/tls.key
            - name: QUIPU_NODE__RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: QUIPU_CONSOLE__OIDC_CLIENT_SECRET
              value: file:/etc/quipu-oidc/client-secret
            - name: RUST_BACKTRACE
              value: "1"
          ports:
            - name: client
              containerPort: 19192
            - name: peer
              containerPort: 19292
            - name: metrics
              containerPort: 19644
            - name: kafka
              containerPort: 19092
            - name: kafka-external
              containerPort: 19094
            - name: http
              containerPort: 18080
            - name: schema-registry
              containerPort: 18081
          # Succeeds while the journal is still being replayed, so that recovery is never interrupted.
          startupProbe:
            httpGet:
              path: /health/live
              port: metrics
            failureThreshold: 60
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /health/live
              port: metrics
            failureThreshold: 3
            periodSeconds: 30
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /health/ready
              port: metrics
            failureThreshold: 3
            periodSeconds: 5
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec:
                command:
                  - /usr/bin/quipu
                  - node
                  - drain
                  - --local
                  - --until-restart
                  - --timeout=60s
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /var/lib/quipu
            - name: config
              mountPath: /etc/quipu
              readOnly: true
            - name: tmp
              mountPath: /tmp
            - name: tls
              mountPath: /etc/quipu-tls
              readOnly: true
            - name: admin
              mountPath: /etc/quipu-admin
              readOnly: true
            - name: oidc
              mountPath: /etc/quipu-oidc
              readOnly: true
            - mountPath: /more
              name: more
        - image: registry.example.org/logger:3.1
          name: logger
          volumeMounts:
          - mountPath: /more
            name: more
      volumes:
        - name: config
          configMap:
            name: quipu-events
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
        - name: tls
          secret:
            secretName: quipu-events-tls
            defaultMode: 0440
        - name: admin
          secret:
            secretName: quipu-events-admin
            defaultMode: 0440
        - name: oidc
          secret:
            secretName: quipu-oidc
            defaultMode: 0440
        - emptyDir: {}
          name: more
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # Immutable, so it contains no version.
        labels:
          app.kubernetes.io/name: events
          app.kubernetes.io/instance: quipu
          app.kubernetes.io/component: node
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 20Gi

# tests/health.yaml
# `helm test`: runs the cluster health check.
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-test-health
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: test
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  serviceAccountName: events
  automountServiceAccountToken: false
  enableServiceLinks: false
  imagePullSecrets:
    - name: registry
  securityContext:
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 10001
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  priorityClassName: high
  nodeSelector:
    pool: events
  tolerations:
    - effect: NoSchedule
      key: events
      operator: Exists
  restartPolicy: Never
  containers:
    - name: health
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      args: ["cluster","health"]
      env:
        - name: QUIPU_SERVERS
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
        - name: HOME
          value: /tmp
        - name: QUIPU_TLS_CA
          value: /etc/quipu-admin/ca.crt
        - name: QUIPU_TLS_CERT
          value: /etc/quipu-admin/tls.crt
        - name: QUIPU_TLS_KEY
          value: /etc/quipu-admin/tls.key
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
        limits:
          memory: 128Mi
      volumeMounts:
        - name: admin
          mountPath: /etc/quipu-admin
          readOnly: true
  volumes:
    - name: admin
      secret:
        secretName: quipu-events-admin
        defaultMode: 0440

# topology.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu-events-topology
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: topology
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
data:
  topology.yaml: |
    apiVersion: quipu/v1
    topics:
      - config:
          min-insync: "2"
          retention-time: 90d
        name: fees
        partitions: 12
        replication: 3
      - name: audit
    policies:
      - config:
          retention-time: 30d
        pattern: court.*
    roles:
      - allow:
        - publish:fees
        name: clerk
    users:
      - name: ana
        roles:
        - clerk
---
apiVersion: batch/v1
kind: Job
metadata:
  name: quipu-events-topology
  namespace: events
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: topology
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
    cost-centre: "42"
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  activeDeadlineSeconds: 600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: events
        app.kubernetes.io/instance: quipu
        app.kubernetes.io/component: topology
        app.kubernetes.io/version: "0.1.0"
        app.kubernetes.io/part-of: quipu
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: quipu-0.1.0
        cost-centre: "42"
    spec:
      serviceAccountName: events
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets:
        - name: registry
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      priorityClassName: high
      nodeSelector:
        pool: events
      tolerations:
        - effect: NoSchedule
          key: events
          operator: Exists
      # Retry until the nodes respond. Applying the topology is idempotent.
      restartPolicy: OnFailure
      containers:
        - name: apply
          image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
          imagePullPolicy: Always
          command: [/usr/bin/quipu]
          args: ["cluster","apply","--file","/etc/quipu-topology/topology.yaml","--yes"]
          env:
            - name: QUIPU_SERVERS
              value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
            - name: HOME
              value: /tmp
            - name: QUIPU_TLS_CA
              value: /etc/quipu-admin/ca.crt
            - name: QUIPU_TLS_CERT
              value: /etc/quipu-admin/tls.crt
            - name: QUIPU_TLS_KEY
              value: /etc/quipu-admin/tls.key
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 128Mi
          volumeMounts:
            - mountPath: /etc/quipu-topology
              name: topology
              readOnly: true
            - name: admin
              mountPath: /etc/quipu-admin
              readOnly: true
      volumes:
        - name: topology
          configMap:
            name: quipu-events-topology
        - name: admin
          secret:
            secretName: quipu-events-admin
            defaultMode: 0440

