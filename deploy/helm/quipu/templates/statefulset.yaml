{{- include "quipu.checks" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quipu.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quipu.labels" (list . "node") | nindent 4 }}
  annotations:
    # The admission policy compares replicas with this value, so only the chart can scale down.
    quipu/replicas: {{ int .Values.replicas | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "quipu.headless" . }}
  # Pods must start together: the first pod cannot become ready without a quorum.
  podManagementPolicy: Parallel
  # Pod n is node n: ids begin at 1.
  ordinals:
    start: 1
  minReadySeconds: {{ int .Values.minReadySeconds }}
  revisionHistoryLimit: 5
  updateStrategy:
    type: {{ .Values.updateStrategy.type }}
    {{- if eq .Values.updateStrategy.type "RollingUpdate" }}
    rollingUpdate:
      partition: {{ int .Values.updateStrategy.partition }}
    {{- end }}
  {{- /* Kubernetes would also delete volumes at a stop, a rollback or a reinstallation. */}}
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      {{- include "quipu.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quipu.selector" . | nindent 8 }}
        {{- with .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- with .Values.podTemplate.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "quipu.configChecksum" . }}
        kubectl.kubernetes.io/default-container: quipu
        {{- with .Values.podTemplate.annotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "quipu.podCommon" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- if .Values.affinity }}
      affinity:
        {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if eq .Values.antiAffinity "hard" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quipu.selector" . | nindent 18 }}
      {{- else if eq .Values.antiAffinity "soft" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "quipu.selector" . | nindent 20 }}
      {{- end }}
      {{- with .Values.topologySpread.key }}
      topologySpreadConstraints:
        - topologyKey: {{ . }}
          maxSkew: {{ int $.Values.topologySpread.maxSkew }}
          whenUnsatisfiable: {{ $.Values.topologySpread.whenUnsatisfiable }}
          labelSelector:
            matchLabels:
              {{- include "quipu.selector" $ | nindent 14 }}
      {{- end }}
      containers:
        - name: quipu
          image: {{ include "quipu.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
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
              value: $(POD_NAME).{{ include "quipu.headless" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ int .Values.listeners.client.port }}
            - name: HOME
              value: /tmp
            {{- if .Values.tls.source }}
            {{- include "quipu.adminEnv" . | nindent 12 }}
            {{- end }}
            {{- if and .Values.rack.podLabel (not .Values.rack.byOrdinal) }}
            - name: QUIPU_NODE__RACK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ .Values.rack.podLabel }}']
            {{- end }}
            {{- if .Values.http.oidcSecret }}
            - name: QUIPU_CONSOLE__OIDC_CLIENT_SECRET
              value: file:/etc/quipu-oidc/client-secret
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: client
              containerPort: {{ int .Values.listeners.client.port }}
            - name: peer
              containerPort: {{ int .Values.listeners.peer.port }}
            - name: metrics
              containerPort: {{ int .Values.listeners.metrics.port }}
            {{- if .Values.kafka.enabled }}
            - name: kafka
              containerPort: {{ int .Values.kafka.port }}
            {{- end }}
            {{- if .Values.kafka.external.enabled }}
            - name: kafka-external
              containerPort: {{ int .Values.kafka.external.containerPort }}
            {{- end }}
            {{- if .Values.http.enabled }}
            - name: http
              containerPort: {{ int .Values.http.port }}
            {{- end }}
            {{- if .Values.schemaRegistry.enabled }}
            - name: schema-registry
              containerPort: {{ int .Values.schemaRegistry.port }}
            {{- end }}
          # Succeeds while the journal is still being replayed, so that recovery is never interrupted.
          startupProbe:
            httpGet:
              path: /health/live
              port: metrics
            {{- toYaml .Values.probes.startup | nindent 12 }}
          livenessProbe:
            httpGet:
              path: /health/live
              port: metrics
            {{- toYaml .Values.probes.liveness | nindent 12 }}
          readinessProbe:
            httpGet:
              path: /health/ready
              port: metrics
            {{- toYaml .Values.probes.readiness | nindent 12 }}
          {{- if and .Values.drain.enabled (gt (int .Values.replicas) 1) }}
          lifecycle:
            preStop:
              exec:
                command:
                  - /usr/bin/quipu
                  - node
                  - drain
                  - --local
                  - --until-restart
                  - --timeout={{ int .Values.drain.timeoutSeconds }}s
          {{- end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/quipu
            - name: config
              mountPath: /etc/quipu
              readOnly: true
            - name: tmp
              mountPath: /tmp
            {{- if .Values.tls.source }}
            {{- include "quipu.secretMount" "tls" | nindent 12 }}
            {{- include "quipu.secretMount" "admin" | nindent 12 }}
            {{- end }}
            {{- if .Values.http.oidcSecret }}
            {{- include "quipu.secretMount" "oidc" | nindent 12 }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "quipu.fullname" . }}
        - name: tmp
          emptyDir:
            sizeLimit: 16Mi
        {{- if .Values.tls.source }}
        {{- include "quipu.secretVolume" (list "tls" (include "quipu.nodeSecret" .)) | nindent 8 }}
        {{- include "quipu.adminVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.http.oidcSecret }}
        {{- include "quipu.secretVolume" (list "oidc" .) | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # Immutable, so it contains no version.
        labels:
          {{- include "quipu.selector" . | nindent 10 }}
        {{- with .Values.storage.annotations }}
        annotations:
          {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: {{ toJson .Values.storage.accessModes }}
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
