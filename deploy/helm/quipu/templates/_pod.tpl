{{/* The pod of a node. It must not depend on the number of pods, so that scaling restarts none. */}}
{{- define "quipu.pod" -}}
{{- $files := include "quipu.podFiles" . | fromJson -}}
{{- $hasInit := or .Values.formOnce (include "quipu.rackLabel" .) -}}
{{- $archive := default dict .Values.archive -}}
metadata:
  labels:
    {{- include "quipu.selector" . | nindent 4 }}
    quipu/cluster: {{ include "quipu.fullname" . | quote }}
    quipu/anti-affinity: {{ .Values.antiAffinity }}
    {{- with merge dict .Values.podTemplate.labels .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- range $ordinal, $text := $files }}
    quipu/pod-{{ $ordinal }}: {{ $text | quote }}
    {{- end }}
    kubectl.kubernetes.io/default-container: quipu
    {{- with .Values.podTemplate.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ include "quipu.serviceAccount" . | quote }}
  {{- include "quipu.podCommon" . | nindent 2 }}
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
  {{- if .Values.affinity }}
  affinity:
    {{- toYaml .Values.affinity | nindent 4 }}
  {{- else }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "quipu.selector" . | nindent 14 }}
              {{- if ne .Values.antiAffinity "hard" }}
              # Such pods repel this one anyway. Naming them makes the scheduler retry as soon as they are gone.
              quipu/anti-affinity: hard
              {{- end }}
      {{- if eq .Values.antiAffinity "soft" }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "quipu.selector" . | nindent 16 }}
      {{- end }}
  {{- end }}
  {{- with .Values.topologySpread.key }}
  topologySpreadConstraints:
    - topologyKey: {{ . }}
      maxSkew: {{ int $.Values.topologySpread.maxSkew }}
      whenUnsatisfiable: {{ $.Values.topologySpread.whenUnsatisfiable }}
      labelSelector:
        matchLabels:
          {{- include "quipu.selector" $ | nindent 10 }}
  {{- end }}
  {{- if $hasInit }}
  initContainers:
    {{- include "quipu.initContainer" . | nindent 4 }}
  {{- end }}
  containers:
    - name: quipu
      {{- include "quipu.containerCommon" . | nindent 6 }}
      args: [serve]
      env:
        - name: POD_ORDINAL
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
        - name: QUIPU_CLUSTER__BOOTSTRAP
          valueFrom:
            configMapKeyRef:
              name: {{ include "quipu.fullname" . }}
              key: bootstrap
        {{- include "quipu.settings" . | nindent 8 }}
        {{- if $files }}
        - name: QUIPU_CONFIG
          value: /etc/quipu/pod-$(POD_ORDINAL).toml
        {{- end }}
        # For `kubectl exec … -- quipu node list`.
        - name: QUIPU_SERVERS
          value: {{ include "quipu.podHost" (list . "$(POD_ORDINAL)") }}:{{ int .Values.listeners.client.port }}
        - name: HOME
          value: /tmp
        {{- if .Values.tls.source }}
        {{- include "quipu.adminEnv" . | nindent 8 }}
        {{- end }}
        {{- if and .Values.rack.podLabel (not .Values.rack.nodeLabel) (not .Values.rack.byOrdinal) }}
        - name: QUIPU_NODE__RACK
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['{{ .Values.rack.podLabel }}']
        {{- end }}
        {{- if $archive.caConfigMap }}
        # The public CAs stay, because issuers of JWTs need them.
        - name: SSL_CERT_DIR
          value: /etc/quipu-archive-ca:/etc/ssl/certs
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $archive.s3Secret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      ports:
        {{- range $name, $port := include "quipu.ports" . | fromYaml }}
        - name: {{ $name }}
          containerPort: {{ $port }}
        {{- end }}
      # Succeeds while the journal is still being replayed, so that recovery is never interrupted.
      startupProbe:
        httpGet:
          path: /health/live
          port: metrics
        terminationGracePeriodSeconds: 30
        {{- toYaml .Values.probes.startup | nindent 8 }}
      livenessProbe:
        httpGet:
          path: /health/live
          port: metrics
        terminationGracePeriodSeconds: 30
        {{- toYaml .Values.probes.liveness | nindent 8 }}
      readinessProbe:
        httpGet:
          path: /health/ready
          port: metrics
        {{- toYaml .Values.probes.readiness | nindent 8 }}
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
              # Without this service, the whole cluster is being stopped or deleted.
              - --while-resolves={{ include "quipu.domain" . }}.
              # If all pods are terminating and none returns, the namespace is being deleted.
              - --while-resolves={{ include "quipu.fullname" . }}-staying.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.=3m
              - --last-pod={{ include "quipu.fullname" . }}-last.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
              - --timeout={{ sub .Values.terminationGracePeriodSeconds 30 }}s
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /var/lib/quipu
        {{- if (.Values.storage.journal).size }}
        {{- include "quipu.journalMounts" (list "" "/var/lib/quipu") | nindent 8 }}
        {{- end }}
        {{- if $files }}
        - name: config
          mountPath: /etc/quipu
          readOnly: true
        {{- end }}
        - name: tmp
          mountPath: /tmp
        {{- if .Values.tls.source }}
        {{- include "quipu.secretMount" "tls" | nindent 8 }}
        {{- include "quipu.secretMount" "admin" | nindent 8 }}
        {{- end }}
        {{- if .Values.http.oidcSecret }}
        {{- include "quipu.secretMount" "oidc" | nindent 8 }}
        {{- end }}
        {{- if $archive.volumeClaim }}
        - name: archive
          mountPath: /archive
        {{- end }}
        {{- if $archive.caConfigMap }}
        {{- include "quipu.secretMount" "archive-ca" | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    {{- if $hasInit }}
    {{- include "quipu.initVolume" . | nindent 4 }}
    {{- end }}
    {{- if $files }}
    - name: config
      downwardAPI:
        items:
          {{- range $ordinal, $_ := $files }}
          - path: pod-{{ $ordinal }}.toml
            fieldRef:
              fieldPath: metadata.annotations['quipu/pod-{{ $ordinal }}']
          {{- end }}
    {{- end }}
    - name: tmp
      emptyDir:
        sizeLimit: 16Mi
    {{- if .Values.tls.source }}
    {{- include "quipu.secretVolume" (list "tls" (include "quipu.nodeSecret" .)) | nindent 4 }}
    {{- include "quipu.secretVolume" (list "admin" (include "quipu.adminSecret" .)) | nindent 4 }}
    {{- end }}
    {{- with .Values.http.oidcSecret }}
    {{- include "quipu.secretVolume" (list "oidc" .) | nindent 4 }}
    {{- end }}
    {{- with $archive.volumeClaim }}
    - name: archive
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
    {{- with $archive.caConfigMap }}
    - name: archive-ca
      configMap: {name: {{ quote . }}}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}
