{{- /* A rollback runs the hooks as an earlier revision rendered them, so its hooks must not depend on $live. */ -}}
{{- if not .Values.stopped }}
{{- $name := include "quipu.fullname" . }}
{{- $replicas := int .Values.replicas }}
{{- $live := include "quipu.live" . | fromJson }}
{{- $highest := int $live.highest }}
{{- $access := include "quipu.access" . | fromYaml }}
{{- $unfinished := lookup "v1" "Pod" .Release.Namespace (print $name "-scale") }}
{{- $scale := list "cluster" "scale" (include "quipu.peers" .) "--yes" (printf "--timeout=%ds" (int .Values.scaling.timeoutSeconds)) }}
{{- if .Values.scaling.lowerReplication }}{{ $scale = append $scale "--lower-replication" }}{{ end }}
{{- $remove := append $scale "--remove-only" }}

{{- $checks := list (dict "name" "settings" "args" (list "config" "check") "env" (include "quipu.checkedEnv" . | fromYamlArray)) }}
{{- /* An update begins with the highest pod. If that one is down, the update may be its repair. */}}
{{- if and $live.outdated (gt $highest 1) (has (toString $highest) $live.ready) }}
{{- $checks = append $checks (dict "name" "majority" "args" (list "node" "drain" "--all" "--dry-run" "--if-reachable")) }}
{{- end }}
{{- $before := default (dict "account" (ternary "default" $access.account .Values.serviceAccount.create)) $live.access }}
{{- /* Taking its name ends an unfinished hook, which would go on scaling to the previous number. */}}
{{- $check := ternary "check" "scale" (empty $unfinished) }}
{{ include "quipu.hook" (dict "root" . "name" $check "events" "pre-install,pre-upgrade" "weight" 0 "access" $before "containers" $checks) }}

{{- if and $live.ready (gt $highest $replicas) }}
---
{{ include "quipu.hook" (dict "root" . "name" "scale" "events" "pre-upgrade" "weight" 1 "access" $before "containers" (list (dict "name" "remove" "args" $remove))) }}
{{- end }}

{{- $isRolling := and (eq .Values.updateStrategy.type "RollingUpdate") (le (int .Values.updateStrategy.partition) 1) }}
{{- if and $isRolling $highest (not $live.ready) (or $live.outdated (ne $highest $replicas)) }}
---
# No pod is ready, and none can become ready alone, so a rolling update would never finish. Helm deletes
# the StatefulSet of this name with its pods, and the upgrade creates it again. The volumes stay.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ include "quipu.headless" . }}
  selector:
    matchLabels:
      {{- include "quipu.selector" . | nindent 6 }}
  template:
    {{- include "quipu.pod" . | nindent 4 }}
  volumeClaimTemplates:
    {{- include "quipu.claims" . | nindent 4 }}
{{- end }}
---
{{ include "quipu.hook" (dict "root" . "name" "rollback" "events" "pre-rollback" "weight" 1 "access" $access "containers" (list (dict "name" "remove" "args" (append $remove "--if-reachable")))) }}
---
{{- $events := "post-install,post-rollback" }}
{{- if or $unfinished (not $live.ready) (ne $highest $replicas) }}{{ $events = print $events ",post-upgrade" }}{{ end }}
{{ include "quipu.hook" (dict "root" . "name" "scale" "events" $events "weight" 1 "access" $access "containers" (list (dict "name" "scale" "args" $scale))) }}
---
{{ include "quipu.hook" (dict "root" . "name" "test-health" "events" "test" "weight" 0 "access" $access "containers" (list (dict "name" "health" "args" (list "cluster" "health")))) }}
{{- end }}
