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
  kubectl -n events exec quipu-events-1 -- quipu token create --user fees-service

# admissionpolicy.yaml
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quipu-events.events.scale-down
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "events"
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [quipu-events]
  validations:
    # Only the chart writes the number into the annotation too.
    - expression: >-
        (has(object.spec.replicas) ? object.spec.replicas : 0) >=
        (has(oldObject.spec.replicas) ? oldObject.spec.replicas : 0) ||
        (has(object.metadata.annotations) && 'quipu/replicas' in object.metadata.annotations &&
        object.metadata.annotations['quipu/replicas'] == string((has(object.spec.replicas) ? object.spec.replicas : 0)))
      messageExpression: >-
        'the pods hold replicas that must be moved first. Run: helm upgrade quipu CHART -n events --reuse-values --set ' + ((has(object.spec.replicas) ? object.spec.replicas : 0) == 0 ? 'stopped=true' : 'replicas=' + string((has(object.spec.replicas) ? object.spec.replicas : 0))) +
        ' (after a kubectl scale, Helm 4 also needs --force-conflicts)'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: quipu-events.events.scale-down
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  policyName: quipu-events.events.scale-down
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: quipu-events.events.scale-up
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: "events"
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [quipu-events]
  validations:
    # Only the chart writes the number into the annotation too.
    - expression: >-
        (has(object.spec.replicas) ? object.spec.replicas : 0) <=
        (has(oldObject.spec.replicas) ? oldObject.spec.replicas : 0) ||
        (has(object.metadata.annotations) && 'quipu/replicas' in object.metadata.annotations &&
        object.metadata.annotations['quipu/replicas'] == string((has(object.spec.replicas) ? object.spec.replicas : 0)))
      messageExpression: >-
        'new pods need services or settings from the chart. Run: helm upgrade quipu CHART -n events --reuse-values --set ' + ((has(object.spec.replicas) ? object.spec.replicas : 0) == 0 ? 'stopped=true' : 'replicas=' + string((has(object.spec.replicas) ? object.spec.replicas : 0))) +
        ' (after a kubectl scale, Helm 4 also needs --force-conflicts)'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: quipu-events.events.scale-up
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  policyName: quipu-events.events.scale-up
  validationActions: [Deny]

# backup.yaml
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quipu-events-backup
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: backup
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  schedule: "0 * * * *"
  timeZone: Etc/UTC
  suspend: false
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/instance: quipu
            app.kubernetes.io/managed-by: Helm
            app.kubernetes.io/name: events
            app.kubernetes.io/part-of: shop
            app.kubernetes.io/version: 0.1.0
            cost-centre: "42"
            helm.sh/chart: quipu-0.1.0
            team: events
          annotations: {"linkerd.io/inject":"disabled"}
        spec:
          # A failed pod is kept, and with it its log.
          restartPolicy: Never
          serviceAccountName: "backup"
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
          affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
          containers:
            - name: backup
              image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
              imagePullPolicy: Always
              command: [/usr/bin/quipu]
              terminationMessagePolicy: FallbackToLogsOnError
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop:
                  - ALL
                readOnlyRootFilesystem: true
              args: ["backup","create","s3://acme/quipu","--keep","7d","--keep-daily","30","--exclude","logs.*"]
              resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"100m","memory":"512Mi"}}
              env:
                - name: QUIPU_SERVERS
                  value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
                - name: QUIPU_TLS_CA
                  value: /etc/quipu-admin/ca.crt
                - name: QUIPU_TOKEN
                  valueFrom:
                    secretKeyRef:
                      key: token
                      name: quipu-backup
                - name: SSL_CERT_FILE
                  value: /etc/quipu-s3-ca/ca.crt
              envFrom:
                - secretRef: {name: "quipu-s3"}
              volumeMounts: [{"mountPath":"/etc/quipu-admin","name":"admin","readOnly":true},{"mountPath":"/etc/quipu-s3-ca","name":"s3-ca","readOnly":true}]
          volumes: [{"name":"admin","secret":{"defaultMode":288,"items":[{"key":"ca.crt","path":"ca.crt"}],"secretName":"quipu-events-admin"}},{"configMap":{"name":"internal-ca"},"name":"s3-ca"}]

# certificates.yaml
# All pods share this certificate, because a StatefulSet mounts the same Secret into each of them.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quipu-events-nodes
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: tls
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
data:
  # Only a node with an empty volume uses this list, so it is not part of the pod template.
  bootstrap: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292
  # An argument of the rollback hook.
  claims-af7c5af2-f14152d7: if-reachable

# extra.yaml
---
apiVersion: v1
data:
  servers: 'quipu-events.events.svc.k8s.example.org:19192'
kind: ConfigMap
metadata:
  name: 'quipu-events-more'
  namespace: 'events'

# hooks.yaml
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-check
  namespace: "events"
  labels:
    app.kubernetes.io/component: hook
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: events
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
    team: events
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    linkerd.io/inject: disabled
spec:
  serviceAccountName: "default"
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
  affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
    - name: settings
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["config","check"]
      resources: {"limits":{"cpu":"500m","memory":"128Mi"},"requests":{"cpu":"10m","memory":"32Mi"}}
      env:
        - name: POD_ORDINAL
          value: "1"
        - name: QUIPU_CLUSTER__BOOTSTRAP
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292
        - name: QUIPU_AUTH__CLIENT_CERTIFICATE
          value: required
        - name: QUIPU_CLUSTER__DNS_CACHE_TIME
          value: 32s
        - name: QUIPU_CLUSTER__JOIN
          value: quipu-events-headless.events.svc.k8s.example.org:19292
        - name: QUIPU_CLUSTER__NAME
          value: prod
        - name: QUIPU_CLUSTER__REBALANCE_AFTER
          value: 1h30m
        - name: QUIPU_CLUSTER__REJOIN
          value: "true"
        - name: QUIPU_CLUSTER__SHARDS_PER_NODE
          value: "8"
        - name: QUIPU_CONSOLE__OIDC_CLIENT_ID
          value: quipu-console
        - name: QUIPU_CONSOLE__OIDC_CLIENT_SECRET
          value: file:/etc/quipu-oidc/client-secret
        - name: QUIPU_CONSOLE__OIDC_ISSUER
          value: https://id.example.org/realms/staff
        - name: QUIPU_CONSOLE__READ_ONLY
          value: "true"
        - name: QUIPU_HTTP__HOSTS
          value: quipu.example.org
        - name: QUIPU_HTTP__ORIGINS
          value: https://app.example.org,https://admin.example.org
        - name: QUIPU_HTTP__URL
          value: https://events.example.org/quipu
        - name: QUIPU_JOURNAL__FILE_BYTES
          value: 128MiB
        - name: QUIPU_LIMITS__REQUEST_MEMORY
          value: 512MiB
        - name: QUIPU_LISTENERS__CLIENT
          value: 0.0.0.0:19192
        - name: QUIPU_LISTENERS__CLIENT_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19192
        - name: QUIPU_LISTENERS__HTTP
          value: 0.0.0.0:18080
        - name: QUIPU_LISTENERS__INSECURE
          value: "false"
        - name: QUIPU_LISTENERS__KAFKA
          value: 0.0.0.0:19092
        - name: QUIPU_LISTENERS__KAFKA_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19092
        - name: QUIPU_LISTENERS__KAFKA_EXTERNAL
          value: 0.0.0.0:19094
        - name: QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE
          value: kafka-$(POD_ORDINAL).example.org:9092
        - name: QUIPU_LISTENERS__METRICS
          value: 0.0.0.0:19644
        - name: QUIPU_LISTENERS__PEER
          value: 0.0.0.0:19292
        - name: QUIPU_LISTENERS__PEER_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19292
        - name: QUIPU_LISTENERS__SCHEMA_REGISTRY
          value: 0.0.0.0:18081
        - name: QUIPU_LOG__FILTER
          value: info,quipu_consensus=debug
        - name: QUIPU_NODE__DATA_DIR
          value: /var/lib/quipu/data
        - name: QUIPU_NODE__WORKER_THREADS
          value: "4"
        - name: QUIPU_STORAGE__JOURNAL_ENTRIES_KEPT
          value: "1000000"
        - name: QUIPU_STORAGE__MIN_FREE
          value: 2GiB
        - name: QUIPU_TLS__CA
          value: /etc/quipu-tls/ca.crt
        - name: QUIPU_TLS__CERTIFICATE
          value: /etc/quipu-tls/tls.crt
        - name: QUIPU_TLS__KEY
          value: /etc/quipu-tls/tls.key
        - name: QUIPU_TLS__PEER_NAMES
          value: spiffe://prod/node
        - name: QUIPU_TLS__RELOAD_INTERVAL
          value: 30s
        - name: RUST_BACKTRACE
          value: "1"
---
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-rollback
  namespace: "events"
  labels:
    app.kubernetes.io/component: hook
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: events
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
    team: events
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    linkerd.io/inject: disabled
spec:
  serviceAccountName: "default"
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
  affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  volumes:
  - name: admin
    secret:
      defaultMode: 288
      secretName: quipu-events-admin
  containers:
    - name: remove
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["cluster","scale","quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292","--yes","--timeout=3600s","--lower-replication","--remove-only","--$(STORAGE_HAS_CHANGED__ROLL_BACK_TO_THE_DEPLOYED_REVISION_AND_USE_HELM_UPGRADE)"]
      resources: {"limits":{"cpu":"500m","memory":"128Mi"},"requests":{"cpu":"10m","memory":"32Mi"}}
      env:
        - name: QUIPU_SERVERS
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
        - {"name":"STORAGE_HAS_CHANGED__ROLL_BACK_TO_THE_DEPLOYED_REVISION_AND_USE_HELM_UPGRADE","valueFrom":{"configMapKeyRef":{"key":"claims-af7c5af2-f14152d7","name":"quipu-events","optional":true}}}
        - name: QUIPU_TLS_CA
          value: /etc/quipu-admin/ca.crt
        - name: QUIPU_TLS_CERT
          value: /etc/quipu-admin/tls.crt
        - name: QUIPU_TLS_KEY
          value: /etc/quipu-admin/tls.key
      volumeMounts:
        - mountPath: /etc/quipu-admin
          name: admin
          readOnly: true
---
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-scale
  namespace: "events"
  labels:
    app.kubernetes.io/component: hook
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: events
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
    team: events
  annotations:
    helm.sh/hook: post-install,post-rollback,post-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    linkerd.io/inject: disabled
spec:
  serviceAccountName: "events"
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
  affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  volumes:
  - name: admin
    secret:
      defaultMode: 288
      secretName: quipu-events-admin
  containers:
    - name: scale
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["cluster","scale","quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19292,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19292","--yes","--timeout=3600s","--lower-replication"]
      resources: {"limits":{"cpu":"500m","memory":"128Mi"},"requests":{"cpu":"10m","memory":"32Mi"}}
      env:
        - name: QUIPU_SERVERS
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
        - name: QUIPU_TLS_CA
          value: /etc/quipu-admin/ca.crt
        - name: QUIPU_TLS_CERT
          value: /etc/quipu-admin/tls.crt
        - name: QUIPU_TLS_KEY
          value: /etc/quipu-admin/tls.key
      volumeMounts:
        - mountPath: /etc/quipu-admin
          name: admin
          readOnly: true
---
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-test-health
  namespace: "events"
  labels:
    app.kubernetes.io/component: hook
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: events
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
    team: events
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
    linkerd.io/inject: disabled
spec:
  serviceAccountName: "events"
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
  affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  volumes:
  - name: admin
    secret:
      defaultMode: 288
      secretName: quipu-events-admin
  containers:
    - name: health
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["cluster","health"]
      resources: {"limits":{"cpu":"500m","memory":"128Mi"},"requests":{"cpu":"10m","memory":"32Mi"}}
      env:
        - name: QUIPU_SERVERS
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
        - name: QUIPU_TLS_CA
          value: /etc/quipu-admin/ca.crt
        - name: QUIPU_TLS_CERT
          value: /etc/quipu-admin/tls.crt
        - name: QUIPU_TLS_KEY
          value: /etc/quipu-admin/tls.key
      volumeMounts:
        - mountPath: /etc/quipu-admin
          name: admin
          readOnly: true

# monitoring.yaml
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quipu-events
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  
    # Unlike the general rule, this one also reports a schedule that has never worked.
    - name: quipu.backup-schedule
      rules:
        - alert: BackupOverdue
          expr: max by (cluster) (quipu_backup_last_success_timestamp_seconds{cluster="events/quipu-events"}) == max by (cluster) (quipu_backup_last_success_timestamp_seconds{cluster="events/quipu-events"} offset 5m)
          for: 3h
          labels: {severity: warning, component: quipu, schedule: "0 * * * *"}
          annotations:
            summary: No backup has completed for 3h
            description: The CronJob fails or does not run. The log of its last pod has the cause.
            runbook_url: https://docs.example.org/quipu/docs/runbooks/BackupOverdue.md
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu-events-dashboard-overview
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
  annotations:
    example.org/role: events
automountServiceAccountToken: false

# services.yaml
# DNS names for all pods, ready or not, because nodes connect to each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-headless
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
# For the preStop hook: this name resolves while some pod is ready and not terminating.
apiVersion: v1
kind: Service
metadata:
  name: quipu-events-staying
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: staying
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
  ports:
    - {name: peer, port: 19292, targetPort: peer}
---
# The bootstrap service. After the first request, clients connect to the nodes by name.
apiVersion: v1
kind: Service
metadata:
  name: quipu-events
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: client
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: kafka-external
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: node
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
  annotations:
    # The admission policy compares replicas with this value, so only the chart can scale down.
    quipu/replicas: "3"
spec:
  replicas: 3
  serviceName: quipu-events-headless
  # Pods must start together: the first pod cannot become ready without a quorum.
  podManagementPolicy: Parallel
  # The first nodes get the IDs 1, 2, 3, like their pods.
  ordinals:
    start: 1
  minReadySeconds: 0
  revisionHistoryLimit: 5
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      # Kubernetes counts from the first ordinal.
      partition: 1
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
      annotations:
        example.org/owner: events
        kubectl.kubernetes.io/default-container: quipu
        quipu/revision: 83d499a87732cc4c3b6fd616c4915bf02ae7e418f06c460b4c8ff04dd1f9e8e1
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/instance: quipu
        app.kubernetes.io/name: events
        app.kubernetes.io/part-of: shop
        cost-centre: "42"
        quipu/anti-affinity: hard
        team: events
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      automountServiceAccountToken: false
      containers:
      - args:
        - serve
        command:
        - /usr/bin/quipu
        env:
        - name: POD_ORDINAL
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
        - name: QUIPU_CLUSTER__BOOTSTRAP
          valueFrom:
            configMapKeyRef:
              key: bootstrap
              name: quipu-events
        - name: QUIPU_AUTH__CLIENT_CERTIFICATE
          value: required
        - name: QUIPU_CLUSTER__DNS_CACHE_TIME
          value: 32s
        - name: QUIPU_CLUSTER__JOIN
          value: quipu-events-headless.events.svc.k8s.example.org:19292
        - name: QUIPU_CLUSTER__NAME
          value: prod
        - name: QUIPU_CLUSTER__REBALANCE_AFTER
          value: 1h30m
        - name: QUIPU_CLUSTER__REJOIN
          value: "true"
        - name: QUIPU_CLUSTER__SHARDS_PER_NODE
          value: "8"
        - name: QUIPU_CONSOLE__OIDC_CLIENT_ID
          value: quipu-console
        - name: QUIPU_CONSOLE__OIDC_CLIENT_SECRET
          value: file:/etc/quipu-oidc/client-secret
        - name: QUIPU_CONSOLE__OIDC_ISSUER
          value: https://id.example.org/realms/staff
        - name: QUIPU_CONSOLE__READ_ONLY
          value: "true"
        - name: QUIPU_HTTP__HOSTS
          value: quipu.example.org
        - name: QUIPU_HTTP__ORIGINS
          value: https://app.example.org,https://admin.example.org
        - name: QUIPU_HTTP__URL
          value: https://events.example.org/quipu
        - name: QUIPU_JOURNAL__FILE_BYTES
          value: 128MiB
        - name: QUIPU_LIMITS__REQUEST_MEMORY
          value: 512MiB
        - name: QUIPU_LISTENERS__CLIENT
          value: 0.0.0.0:19192
        - name: QUIPU_LISTENERS__CLIENT_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19192
        - name: QUIPU_LISTENERS__HTTP
          value: 0.0.0.0:18080
        - name: QUIPU_LISTENERS__INSECURE
          value: "false"
        - name: QUIPU_LISTENERS__KAFKA
          value: 0.0.0.0:19092
        - name: QUIPU_LISTENERS__KAFKA_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19092
        - name: QUIPU_LISTENERS__KAFKA_EXTERNAL
          value: 0.0.0.0:19094
        - name: QUIPU_LISTENERS__KAFKA_EXTERNAL_ADVERTISE
          value: kafka-$(POD_ORDINAL).example.org:9092
        - name: QUIPU_LISTENERS__METRICS
          value: 0.0.0.0:19644
        - name: QUIPU_LISTENERS__PEER
          value: 0.0.0.0:19292
        - name: QUIPU_LISTENERS__PEER_ADVERTISE
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19292
        - name: QUIPU_LISTENERS__SCHEMA_REGISTRY
          value: 0.0.0.0:18081
        - name: QUIPU_LOG__FILTER
          value: info,quipu_consensus=debug
        - name: QUIPU_NODE__DATA_DIR
          value: /var/lib/quipu/data
        - name: QUIPU_NODE__WORKER_THREADS
          value: "4"
        - name: QUIPU_STORAGE__JOURNAL_ENTRIES_KEPT
          value: "1000000"
        - name: QUIPU_STORAGE__MIN_FREE
          value: 2GiB
        - name: QUIPU_TLS__CA
          value: /etc/quipu-tls/ca.crt
        - name: QUIPU_TLS__CERTIFICATE
          value: /etc/quipu-tls/tls.crt
        - name: QUIPU_TLS__KEY
          value: /etc/quipu-tls/tls.key
        - name: QUIPU_TLS__PEER_NAMES
          value: spiffe://prod/node
        - name: QUIPU_TLS__RELOAD_INTERVAL
          value: 30s
        - name: QUIPU_SERVERS
          value: quipu-events-$(POD_ORDINAL).quipu-events-headless.events.svc.k8s.example.org:19192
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
        - name: RUST_BACKTRACE
          value: "1"
        image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
        imagePullPolicy: Always
        lifecycle:
          preStop:
            exec:
              command:
              - /usr/bin/quipu
              - node
              - drain
              - --local
              - --until-restart
              - --wait-until-safe
              - --if-reachable
              - --while-resolves=quipu-events-headless.events.svc.k8s.example.org.
              - --while-resolves=quipu-events-staying.events.svc.k8s.example.org.=3m
              - --timeout=90s
        livenessProbe:
          failureThreshold: 3
          httpGet:
            path: /health/live
            port: metrics
          periodSeconds: 30
          terminationGracePeriodSeconds: 30
          timeoutSeconds: 5
        name: quipu
        ports:
        - containerPort: 19192
          name: client
        - containerPort: 18080
          name: http
        - containerPort: 19092
          name: kafka
        - containerPort: 19094
          name: kafka-external
        - containerPort: 19644
          name: metrics
        - containerPort: 19292
          name: peer
        - containerPort: 18081
          name: schema-registry
        readinessProbe:
          failureThreshold: 10
          httpGet:
            path: /health/ready
            port: metrics
          periodSeconds: 1
          timeoutSeconds: 3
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
        startupProbe:
          failureThreshold: 120
          httpGet:
            path: /health/live
            port: metrics
          periodSeconds: 1
          terminationGracePeriodSeconds: 30
          timeoutSeconds: 2
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/quipu
          name: data
        - mountPath: /var/lib/quipu/data
          name: data
          subPath: data
        - mountPath: /var/lib/quipu/data/journal
          name: journal
          subPath: journal
        - mountPath: /tmp
          name: tmp
        - mountPath: /etc/quipu-tls
          name: tls
          readOnly: true
        - mountPath: /etc/quipu-admin
          name: admin
          readOnly: true
        - mountPath: /etc/quipu-oidc
          name: oidc
          readOnly: true
        - mountPath: /more
          name: more
      - image: registry.example.org/logger:3.1
        name: logger
        volumeMounts:
        - mountPath: /more
          name: more
      enableServiceLinks: false
      imagePullSecrets:
      - name: registry
      nodeSelector:
        pool: events
      priorityClassName: high
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: events
      terminationGracePeriodSeconds: 120
      tolerations:
      - effect: NoSchedule
        key: events
        operator: Exists
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: node
            app.kubernetes.io/instance: quipu
            app.kubernetes.io/name: events
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - emptyDir:
          sizeLimit: 16Mi
        name: tmp
      - name: tls
        secret:
          defaultMode: 288
          secretName: quipu-events-tls
      - name: admin
        secret:
          defaultMode: 288
          secretName: quipu-events-admin
      - name: oidc
        secret:
          defaultMode: 288
          secretName: quipu-oidc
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
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: journal
        # Immutable, so it contains no version.
        labels:
          app.kubernetes.io/name: events
          app.kubernetes.io/instance: quipu
          app.kubernetes.io/component: node
      spec:
        accessModes: ["ReadWriteOnce"]
        storageClassName: fast
        resources:
          requests:
            storage: 16Gi

# topology.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: quipu-events-topology
  namespace: "events"
  labels:
    app.kubernetes.io/name: events
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/component: topology
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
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
apiVersion: v1
kind: Pod
metadata:
  name: quipu-events-topology
  namespace: "events"
  labels:
    app.kubernetes.io/component: hook
    app.kubernetes.io/instance: quipu
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: events
    app.kubernetes.io/part-of: shop
    app.kubernetes.io/version: 0.1.0
    cost-centre: "42"
    helm.sh/chart: quipu-0.1.0
    team: events
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    linkerd.io/inject: disabled
spec:
  serviceAccountName: "events"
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
  affinity: {"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"disk","operator":"In","values":["ssd"]}]}]}}}
  activeDeadlineSeconds: 600
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 0
  volumes:
  - configMap:
      name: quipu-events-topology
    name: topology
  - name: admin
    secret:
      defaultMode: 288
      secretName: quipu-events-admin
  containers:
    - name: apply
      image: registry.example.org/events/quipu@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
      imagePullPolicy: Always
      command: [/usr/bin/quipu]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      args: ["cluster","apply","--file","/etc/quipu-topology/topology.yaml","--yes"]
      resources: {"limits":{"cpu":"500m","memory":"128Mi"},"requests":{"cpu":"10m","memory":"32Mi"}}
      env:
        - name: QUIPU_SERVERS
          value: quipu-events-1.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-2.quipu-events-headless.events.svc.k8s.example.org:19192,quipu-events-3.quipu-events-headless.events.svc.k8s.example.org:19192
        - name: QUIPU_TLS_CA
          value: /etc/quipu-admin/ca.crt
        - name: QUIPU_TLS_CERT
          value: /etc/quipu-admin/tls.crt
        - name: QUIPU_TLS_KEY
          value: /etc/quipu-admin/tls.key
      volumeMounts:
        - mountPath: /etc/quipu-topology
          name: topology
          readOnly: true
        - mountPath: /etc/quipu-admin
          name: admin
          readOnly: true

