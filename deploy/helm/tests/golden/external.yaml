# NOTES.txt
Quipu 0.1.0: 3 node(s) in namespace events.

Wait for the rollout and check the cluster:
  kubectl -n events rollout status statefulset/quipu
  kubectl -n events exec quipu-1 -- quipu cluster health
  kubectl -n events exec quipu-1 -- quipu node list

Create a topic, write, read:
  kubectl -n events exec quipu-1 -- quipu topic create fees --partitions 6
  kubectl -n events exec quipu-1 -- quipu pub fees '{"amount":120}'
  kubectl -n events exec quipu-1 -- quipu sub fees --from start -n 1

Clients inside Kubernetes connect to:
  quipus://quipu.events.svc.cluster.local:9192
Clients outside Kubernetes connect to:
  quipus://events.example.org:31192,events.example.org:31193,events.example.org:31194

Open the console:
  kubectl -n events port-forward service/quipu 8080
  https://localhost:8080
Log in with the token from:
  kubectl -n events exec quipu-1 -- quipu access login

Kafka clients inside Kubernetes bootstrap from:
  quipu.events.svc.cluster.local:9092
Kafka clients outside Kubernetes bootstrap from:
  192.0.2.7:31091,192.0.2.7:31092,192.0.2.7:31093
They need ca.crt, security.protocol=SASL_SSL and the mechanism PLAIN. The password is a token of the user.
If an earlier release created the cluster, first run:
  kubectl -n events exec quipu-1 -- quipu cluster upgrade finalize --yes

Metrics and health of a node:
  kubectl -n events port-forward quipu-1 9644
  curl http://127.0.0.1:9644/health/cluster

Commands in the pods log in as admin. To log in as admin elsewhere, copy its certificate:
  (umask 077; mkdir -p admin; for file in ca.crt tls.crt tls.key; do
    kubectl -n events get secret quipu-admin -o go-template="{{index .data \"$file\" | base64decode}}" > admin/$file
  done)
  quipu context add quipu quipus://events.example.org:31192,events.example.org:31193,events.example.org:31194 --tls-ca admin/ca.crt --tls-cert admin/tls.crt --tls-key admin/tls.key
cert-manager renews the Secret but not your copy, which expires within 2160h.

An application needs ca.crt, a role and a token:
  kubectl -n events exec quipu-1 -- quipu role set fees --allow publish:fees
  kubectl -n events exec quipu-1 -- quipu user set fees-service --role fees
  kubectl -n events exec quipu-1 -- quipu token create --for fees-service

# certificates.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quipu-self-signed
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-ca
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  isCA: true
  commonName: quipu CA
  secretName: quipu-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
    # With a new key, renewed and older certificates would not trust each other.
    rotationPolicy: Never
  issuerRef:
    kind: Issuer
    name: quipu-self-signed
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quipu-ca
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  ca:
    secretName: quipu-ca
---
# All pods share this certificate, because a StatefulSet mounts the same Secret into each of them.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-nodes
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  secretName: quipu-tls
  commonName: quipu
  uris:
    - spiffe://quipu/node
  dnsNames:
    - '*.quipu-headless.events.svc.cluster.local'
    - quipu.events.svc.cluster.local
    - quipu.events.svc
    - quipu.events
    - quipu
    - events.example.org
  ipAddresses:
    - 192.0.2.7
  # A node is also a client of the other nodes.
  usages: [digital signature, server auth, client auth]
  duration: 2160h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: Issuer
    name: quipu-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-admin
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  secretName: quipu-admin
  commonName: admin
  uris:
    - spiffe://quipu/user/admin
  usages: [digital signature, client auth]
  duration: 2160h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: Issuer
    name: quipu-ca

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
      "2@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "events.example.org:31192"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-1.quipu-headless.events.svc.cluster.local:9092"
    kafka-external = "0.0.0.0:9094"
    kafka-external-advertise = "192.0.2.7:31091"
    http = "0.0.0.0:8080"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://quipu/node"
    
    [http]
    node-addresses = "1@quipu-1.quipu-headless.events.svc.cluster.local:9192,2@quipu-2.quipu-headless.events.svc.cluster.local:9192,3@quipu-3.quipu-headless.events.svc.cluster.local:9192"
    
  quipu-2.toml: |
    [node]
    id = 2
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "2@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "events.example.org:31193"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-2.quipu-headless.events.svc.cluster.local:9092"
    kafka-external = "0.0.0.0:9094"
    kafka-external-advertise = "192.0.2.7:31092"
    http = "0.0.0.0:8080"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://quipu/node"
    
    [http]
    node-addresses = "1@quipu-1.quipu-headless.events.svc.cluster.local:9192,2@quipu-2.quipu-headless.events.svc.cluster.local:9192,3@quipu-3.quipu-headless.events.svc.cluster.local:9192"
    
  quipu-3.toml: |
    [node]
    id = 3
    # A subdirectory, because the root of the volume contains files such as lost+found.
    data-dir = "/var/lib/quipu/data"
    
    [cluster]
    bootstrap = [
      "1@quipu-1.quipu-headless.events.svc.cluster.local:9292",
      "2@quipu-2.quipu-headless.events.svc.cluster.local:9292",
      "3@quipu-3.quipu-headless.events.svc.cluster.local:9292",
    ]
    
    [listeners]
    client = "0.0.0.0:9192"
    client-advertise = "events.example.org:31194"
    peer = "0.0.0.0:9292"
    metrics = "0.0.0.0:9644"
    kafka = "0.0.0.0:9092"
    kafka-advertise = "quipu-3.quipu-headless.events.svc.cluster.local:9092"
    kafka-external = "0.0.0.0:9094"
    kafka-external-advertise = "192.0.2.7:31093"
    http = "0.0.0.0:8080"
    
    [tls]
    certificate = "/etc/quipu-tls/tls.crt"
    key = "/etc/quipu-tls/tls.key"
    ca = "/etc/quipu-tls/ca.crt"
    peer-names = "spiffe://quipu/node"
    
    [http]
    node-addresses = "1@quipu-1.quipu-headless.events.svc.cluster.local:9192,2@quipu-2.quipu-headless.events.svc.cluster.local:9192,3@quipu-3.quipu-headless.events.svc.cluster.local:9192"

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
      appProtocol: tls
    - name: peer
      port: 9292
      targetPort: peer
      appProtocol: tls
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
  type: NodePort
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - name: client
      port: 9192
      targetPort: client
      appProtocol: tls
      nodePort: 31191
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: http
      port: 8080
      targetPort: http
      appProtocol: https
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-1-external
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
  annotations:
    example.org/zone: public
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-1
  ports:
    - name: client
      # Must match the port of the advertised address.
      port: 31192
      targetPort: client
      appProtocol: tls
      nodePort: 31192
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-2-external
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
  annotations:
    example.org/zone: public
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-2
  ports:
    - name: client
      # Must match the port of the advertised address.
      port: 31193
      targetPort: client
      appProtocol: tls
      nodePort: 31193
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-3-external
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
  annotations:
    example.org/zone: public
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-3
  ports:
    - name: client
      # Must match the port of the advertised address.
      port: 31194
      targetPort: client
      appProtocol: tls
      nodePort: 31194
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-1-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  type: NodePort
  externalTrafficPolicy: Cluster
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-1
  ports:
    - name: kafka
      port: 31091
      targetPort: kafka-external
      nodePort: 31091
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-2-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  type: NodePort
  externalTrafficPolicy: Cluster
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-2
  ports:
    - name: kafka
      port: 31092
      targetPort: kafka-external
      nodePort: 31092
---
apiVersion: v1
kind: Service
metadata:
  name: quipu-3-kafka
  namespace: events
  labels:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/part-of: quipu
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: quipu-0.1.0
spec:
  type: NodePort
  externalTrafficPolicy: Cluster
  selector:
    app.kubernetes.io/name: quipu
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    statefulset.kubernetes.io/pod-name: quipu-3
  ports:
    - name: kafka
      port: 31093
      targetPort: kafka-external
      nodePort: 31093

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
    quipu/replicas: "3"
spec:
  replicas: 3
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
        checksum/config: 2e99935a48ace12cfda3775ab6565fa4cbbcf51ce596f1e1e91db430aacf4ab5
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
            - name: QUIPU_TLS_CA
              value: /etc/quipu-admin/ca.crt
            - name: QUIPU_TLS_CERT
              value: /etc/quipu-admin/tls.crt
            - name: QUIPU_TLS_KEY
              value: /etc/quipu-admin/tls.key
          ports:
            - name: client
              containerPort: 9192
            - name: peer
              containerPort: 9292
            - name: metrics
              containerPort: 9644
            - name: kafka
              containerPort: 9092
            - name: kafka-external
              containerPort: 9094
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
            - name: tls
              mountPath: /etc/quipu-tls
              readOnly: true
            - name: admin
              mountPath: /etc/quipu-admin
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: quipu
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
        - name: tls
          secret:
            secretName: quipu-tls
            defaultMode: 0440
        - name: admin
          secret:
            secretName: quipu-admin
            defaultMode: 0440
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
          value: quipu-1.quipu-headless.events.svc.cluster.local:9192,quipu-2.quipu-headless.events.svc.cluster.local:9192,quipu-3.quipu-headless.events.svc.cluster.local:9192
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
        secretName: quipu-admin
        defaultMode: 0440

