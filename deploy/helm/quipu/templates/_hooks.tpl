{{/*
What Kubernetes knows about the nodes' pods, as JSON. Without access to it, there are no pods.
  highest: the highest ordinal
  ready: the ordinals of the ready pods. A terminating pod may serve for long, unless the whole cluster stops.
  outdated: whether a rolling update would restart a pod
  access: how a hook reaches the ready pods, whose port and TLS may differ from the new values
*/}}
{{- define "quipu.live" -}}
{{- $live := dict "highest" 0 "ready" list "outdated" false -}}
{{- $revision := include "quipu.pod" . | fromYaml | toJson | sha256sum -}}
{{- $strategy := .Values.updateStrategy -}}
{{- $servers := list -}}
{{- $isRunning := lookup "v1" "Service" .Release.Namespace (include "quipu.headless" .) -}}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if eq (dig "spec" "subdomain" "" $pod) (include "quipu.headless" $) -}}
{{- $ordinal := splitList "-" $pod.metadata.name | last | int -}}
{{- $_ := set $live "highest" (max $live.highest $ordinal) -}}
{{- $isUpdated := and (eq $strategy.type "RollingUpdate") (ge $ordinal (int $strategy.partition)) -}}
{{- if and $isUpdated (ne $revision (dig "annotations" "quipu/revision" "" $pod.metadata)) -}}
{{- $_ := set $live "outdated" true -}}
{{- end -}}
{{- range $pod.status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") (or $isRunning (not $pod.metadata.deletionTimestamp)) -}}
{{- $_ := set $live "ready" (append $live.ready (toString $ordinal)) -}}
{{- range $pod.spec.containers }}{{ range .ports }}{{ if eq (toString .name) "client" -}}
{{- $servers = append $servers (printf "%s:%d" (include "quipu.podHost" (list $ $ordinal)) (int .containerPort)) -}}
{{- end }}{{ end }}{{ end -}}
{{- $_ := set $live "access" (dict "servers" (join "," $servers)) -}}
{{- range $pod.spec.volumes }}{{ if eq .name "admin" }}{{ $_ := set $live.access "secret" .secret.secretName }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $live -}}
{{- end -}}

{{/*
A pod that runs quipu commands: (dict "root" "name" "events" "weight" "access" "containers" "spec").
It is not a Job, because a Job deletes its pod, and with it the log, at a deadline.
*/}}
{{- define "quipu.hook" -}}
{{- $root := .root -}}
{{- $access := .access -}}
{{- $spec := default dict .spec -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quipu.fullname" $root }}-{{ .name }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- merge (include "quipu.labels" (list $root "hook") | fromYaml) $root.Values.hooks.labels | toYaml | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: {{ .weight | quote }}
    {{- /* `helm test --logs` reads the pod after it has succeeded. */}}
    helm.sh/hook-delete-policy: before-hook-creation{{ if ne .events "test" }},hook-succeeded{{ end }}
    helm.sh/hook-output-log-policy: hook-failed
    {{- with $root.Values.hooks.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  serviceAccountName: {{ $access.account | quote }}
  {{- include "quipu.podCommon" $root | nindent 2 }}
  affinity: {{ pick $root.Values.affinity "nodeAffinity" | toJson }}
  {{- if $access.secret }}
  {{- $_ := set $spec "volumes" (concat (default list $spec.volumes) (include "quipu.secretVolume" (list "admin" $access.secret) | fromYamlArray)) }}
  {{- end }}
  {{- /* No grace period, because Helm 4 creates a hook without waiting until its predecessor is deleted. */}}
  {{- merge $spec (dict "restartPolicy" "Never" "terminationGracePeriodSeconds" 0) | toYaml | nindent 2 }}
  containers:
    {{- range .containers }}
    - name: {{ .name }}
      {{- include "quipu.containerCommon" $root | nindent 6 }}
      args: {{ toJson .args }}
      resources: {{ toJson $root.Values.hooks.resources }}
      {{- $mounts := default list .mounts }}
      env:
        {{- with .env }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - name: QUIPU_SERVERS
          value: {{ $access.servers }}
        {{- with .variable }}
        - {{ toJson . }}
        {{- end }}
        {{- if $access.secret }}
        {{- include "quipu.adminEnv" . | nindent 8 }}
        {{- $mounts = concat $mounts (include "quipu.secretMount" "admin" | fromYamlArray) }}
        {{- end }}
        {{- end }}
      {{- with $mounts }}
      volumeMounts:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end -}}

{{/* How a hook reaches the pods that the values describe, as YAML. */}}
{{- define "quipu.access" -}}
servers: {{ include "quipu.podServers" . }}
account: {{ include "quipu.serviceAccount" . | quote }}
secret: {{ if .Values.tls.source }}{{ include "quipu.adminSecret" . | quote }}{{ end }}
{{- end -}}

{{/* The environment of the first pod, for a hook that runs before the release's objects exist. */}}
{{- define "quipu.checkedEnv" -}}
- {name: POD_ORDINAL, value: "1"}
- {name: QUIPU_CLUSTER__BOOTSTRAP, value: {{ include "quipu.peers" . | quote }}}
{{- if and .Values.external.enabled .Values.external.addresses }}
- {name: QUIPU_LISTENERS__CLIENT_ADVERTISE, value: {{ first .Values.external.addresses | quote }}}
{{- end }}
{{ include "quipu.settings" . }}
{{- range deepCopy .Values.extraEnv }}
{{- range pick (default dict .valueFrom) "secretKeyRef" "configMapKeyRef" }}{{ $_ := set . "optional" true }}{{ end }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* A key that the ConfigMap has only while the volume claims are those of these values. */}}
{{- define "quipu.claimsKey" -}}
{{- with .Values.storage -}}
claims-{{ list (include "quipu.mebibytes" .size) .className .accessModes .annotations | toJson | sha256sum | trunc 8 }}
{{- end -}}
{{- with (include "quipu.volumes" . | fromYaml).journal -}}
-{{ list (include "quipu.mebibytes" .size) .className | toJson | sha256sum | trunc 8 }}
{{- end -}}
{{- end -}}
