# NOTES.txt
Quipu 0.1.0: 4 node(s) in namespace events.

Wait for the rollout and check the cluster:
  kubectl -n events rollout status statefulset/quipu
  kubectl -n events exec quipu-1 -- quipu cluster health
  kubectl -n events exec quipu-1 -- quipu node list

Create a topic, write, read:
  kubectl -n events exec quipu-1 -- quipu topic create fees --partitions 6
  kubectl -n events exec quipu-1 -- quipu pub fees '{"amount":120}'
  kubectl -n events exec quipu-1 -- quipu sub fees --from start -n 1

Clients inside Kubernetes connect to:
  quipu://quipu.events.svc.cluster.local:9192

Open the console:
  kubectl -n events port-forward service/quipu 8080
  http://localhost:8080

Kafka clients inside Kubernetes bootstrap from:
  quipu.events.svc.cluster.local:9092
Any client that can reach a Kafka port can read and delete all topics.
If an earlier release created the cluster, first run:
  kubectl -n events exec quipu-1 -- quipu cluster upgrade finalize --yes

Metrics and health of a node:
  kubectl -n events port-forward quipu-1 9644
  curl http://127.0.0.1:9644/health/cluster

insecure=true: TLS and logins are not required. Any client that can reach port 9192, 8080 or 9292 has full access. Set networkPolicy.enabled=true to restrict access.

# configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
data:
  quipu-1.toml: |
    [node]
    id = 1
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "102@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
      "104@quipu-4.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "quipu-1.quipu-headless.events.svc.cluster.local:9192"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-1.quipu-headless.events.svc.cluster.local:9092"
    http = "0.0.0.0:8080"
    insecure = true
    
  quipu-2.toml: |
    [node]
    id = 102
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "102@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
      "104@quipu-4.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "quipu-2.quipu-headless.events.svc.cluster.local:9192"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-2.quipu-headless.events.svc.cluster.local:9092"
    http = "0.0.0.0:8080"
    insecure = true
    
  quipu-3.toml: |
    [node]
    id = 3
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "102@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
      "104@quipu-4.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "quipu-3.quipu-headless.events.svc.cluster.local:9192"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-3.quipu-headless.events.svc.cluster.local:9092"
    http = "0.0.0.0:8080"
    insecure = true
    
  quipu-4.toml: |
    [node]
    id = 104
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "102@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
      "104@quipu-4.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "quipu-4.quipu-headless.events.svc.cluster.local:9192"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-4.quipu-headless.events.svc.cluster.local:9092"
    http = "0.0.0.0:8080"
    insecure = true

# pdb.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quipu
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: quipu
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: node

# serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quipu
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
automountServiceAccountToken: false

# services.yaml
# DNS names for all pods, ready or not, because nodes connect to each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: quipu-headless
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 9192
      targetPort: client
      appProtocol: kubernetes.io/h2c
    - name: peer
      port: 9292
      targetPort: peer
      appProtocol: kubernetes.io/h2c
    - name: metrics
      port: 9644
      targetPort: metrics
      appProtocol: http
    - name: kafka
      port: 9092
      targetPort: kafka
---
# The bootstrap service. After the first request, clients connect to the nodes by name.
apiVersion: v1
kind: Service
metadata:
  name: quipu
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: client
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 9192
      targetPort: client
      appProtocol: kubernetes.io/h2c
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: http
      port: 8080
      targetPort: http
      appProtocol: http

# statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quipu
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
  annotations:
    # The admission policy compares replicas with this value, so only the chart can scale down.
    quipu/replicas: "4"
spec:
  replicas: 4
  serviceName: quipu-headless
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
      partition: 0
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: quipu
      app.kubernetes.io/instance: quipu
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quipu
        app.kubernetes.io/instance: quipu
        app.kubernetes.io/component: node
      annotations:
        checksum/config: ad605c44085f8217369a7ebfdf66959223430812ccd38f784b86afec8a37874e
        kubectl.kubernetes.io/default-container: quipu
    spec:
      serviceAccountName: quipu
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 90
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quipu
                  app.kubernetes.io/instance: quipu
                  app.kubernetes.io/component: node
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quipu
              app.kubernetes.io/instance: quipu
              app.kubernetes.io/component: node
      containers:
        - name: quipu
          image: quipu:0.1.0
          imagePullPolicy: IfNotPresent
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
              value: $(POD_NAME).quipu-headless.events.svc.cluster.local:9192
            - name: HOME
              value: /tmp
            - name: QUIPU_NODE__RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          ports:
            - name: client
              containerPort: 9192
            - name: peer
              containerPort: 9292
            - name: metrics
              containerPort: 9644
            - name: kafka
              containerPort: 9092
            - name: http
              containerPort: 8080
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
                  - --timeout=45s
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
      volumes:
        - name: config
          configMap:
            name: quipu
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # Immutable, so it contains no version.
        labels:
          app.kubernetes.io/name: quipu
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
  name: quipu-test-health
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: test
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  serviceAccountName: quipu
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 10001
    runAsNonRoot: true
    runAsUser: 10001
    seccompProfile:
      type: RuntimeDefault
  restartPolicy: Never
  containers:
    - name: health
      image: quipu:0.1.0
      imagePullPolicy: IfNotPresent
      command: [/usr/bin/quipu]
      args: ["cluster","health"]
      env:
        - name: QUIPU_SERVERS
          value: quipu-1.quipu-headless.events.svc.cluster.local:9192,quipu-2.quipu-headless.events.svc.cluster.local:9192,quipu-3.quipu-headless.events.svc.cluster.local:9192,quipu-4.quipu-headless.events.svc.cluster.local:9192
        - name: HOME
          value: /tmp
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

