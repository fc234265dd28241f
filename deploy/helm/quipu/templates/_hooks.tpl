{{/* The release that the hooks compare with the live objects, as YAML. See `Wanted` in the CLI. */}}
{{- define "quipu.wanted" -}}
{{- $account := include "quipu.serviceAccount" . -}}
set: {{ include (print .Template.BasePath "/statefulset.yaml") . | fromYaml | toJson }}
chart: {{ .Chart.Name | quote }}
domain: {{ include "quipu.domain" . }}
peers: {{ include "quipu.peers" . | splitList "," | toJson }}
adminSecret: {{ include "quipu.adminSecret" . | quote }}
secrets: {{ include "quipu.neededSecrets" . }}
{{- if not (or .Values.serviceAccount.create (include "quipu.mayCreate" (list . $account))) }}
account: {{ quote $account }}
{{- end }}
maintenance: {{ ternary .Values.maintenance.volumes list .Values.stopped | default list | toJson }}
logins: {{ include "quipu.logins" . }}
{{- range $key := list "users" "groups" }}
{{- $names := list }}
{{- range get (default dict $.Values.topology) $key | default list }}{{ $names = append $names .name }}{{ end }}
{{ $key }}: {{ toJson $names }}
{{- end }}
hasAdmissionPolicy: {{ include "quipu.hasAdmissionPolicy" . | empty | not }}
lowerReplication: {{ .Values.scaling.lowerReplication }}
timeout: {{ int .Values.scaling.timeoutSeconds }}s
{{- end -}}

{{/* A prefix for objects that are hooks. It has a hash, because a hook replaces any object with its name. */}}
{{- define "quipu.hookPrefix" -}}
{{- $name := include "quipu.fullname" . -}}
{{ $name }}-{{ sha256sum $name | trunc 6 }}
{{- end -}}

{{/* The name of the hooks' ServiceAccount, Role and RoleBinding. */}}
{{- define "quipu.hooksAccount" -}}
{{- include "quipu.hookPrefix" . }}-hooks
{{- end -}}

{{- define "quipu.hasAdmissionPolicy" -}}
{{- if and .Values.scaling.admissionPolicy (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}true{{ end -}}
{{- end -}}

{{/* Not empty if extraObjects or a parent chart may create the object: (list context name). */}}
{{- define "quipu.mayCreate" -}}
{{- $root := first . -}}
{{- if or (not $root.Chart.IsRoot) (include (print $root.Template.BasePath "/extra.yaml") $root | contains (last .)) }}true{{ end -}}
{{- end -}}

{{/* The keys without which a node or a component cannot start, by Secret, as JSON. */}}
{{- define "quipu.neededSecrets" -}}
{{- $needed := list -}}
{{- if eq .Values.tls.source "secret" -}}
{{- range list "ca.crt" "tls.crt" "tls.key" -}}
{{- $needed = concat $needed (list (dict "name" (include "quipu.nodeSecret" $) "key" .) (dict "name" (include "quipu.adminSecret" $) "key" .)) -}}
{{- end -}}
{{- end -}}
{{- with .Values.http.oidcSecret }}{{ $needed = append $needed (dict "name" . "key" "client-secret") }}{{ end -}}
{{- range .Values.extraEnv }}{{ with (.valueFrom).secretKeyRef }}{{ $needed = append $needed . }}{{ end }}{{ end -}}
{{- range include "quipu.components" . | fromJsonArray -}}
{{- if .replicas }}{{ range .env }}{{ with (.valueFrom).secretKeyRef }}{{ $needed = append $needed . }}{{ end }}{{ end }}{{ end -}}
{{- end -}}
{{- $keys := dict -}}
{{- range $needed -}}
{{- if not (or .optional (include "quipu.mayCreate" (list $ .name))) -}}
{{- $_ := set $keys .name (append (get $keys .name | default list) .key) -}}
{{- end -}}
{{- end -}}
{{- toJson $keys -}}
{{- end -}}

{{/* Volumes and mounts of Secrets, as YAML: (list names awaited). All but the awaited one may be missing. */}}
{{- define "quipu.hookSecrets" -}}
{{- $names := first . | uniq | sortAlpha -}}
volumes:
  {{- range $index, $name := $names }}
  - name: secret-{{ $index }}
    secret: {secretName: {{ quote $name }}, defaultMode: 0440, optional: {{ ne $name (last $) }}}
  {{- end }}
mounts:
  {{- range $index, $name := $names }}
  - {name: secret-{{ $index }}, mountPath: /etc/quipu-secrets/{{ $name }}, readOnly: true}
  {{- end }}
{{- end -}}

{{/*
A pod that runs quipu commands: (dict "root" "name" "events" "weight" "access" "containers" "spec").
With "api", it gets the token of the account in hooks-rbac.yaml.
It is not a Job, because a Job deletes its pod, and with it the log, at a deadline.
*/}}
{{- define "quipu.hook" -}}
{{- $root := .root -}}
{{- $access := default dict .access -}}
{{- $spec := default dict .spec -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quipu.fullname" $root }}-{{ .name }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- merge (include "quipu.labels" (list $root "hook") | fromYaml) $root.Values.hooks.labels | toYaml | nindent 4 }}
    quipu/hook-of: {{ include "quipu.fullname" $root | quote }}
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
  {{- $common := set (include "quipu.podCommon" $root | fromYaml) "serviceAccountName" $access.account }}
  {{- if .api }}
  {{- $_ := set $common "serviceAccountName" (include "quipu.hooksAccount" $root) }}
  {{- $_ := set $common "automountServiceAccountToken" true }}
  {{- end }}
  {{- toYaml $common | nindent 2 }}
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
