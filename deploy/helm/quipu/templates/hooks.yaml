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
{{- /* An update begins with the highest pod, and goes on only once that is ready. If it is down, the update may be its repair. */}}
{{- if and $live.outdated (gt $highest 1) (has (toString $highest) $live.ready) }}
{{- $checks = append $checks (dict "name" "majority" "args" (list "node" "drain" "--all" "--dry-run" "--if-reachable")) }}
{{- end }}
{{- /* An account that the chart creates may not exist before the change. */}}
{{- $account := dict "account" (ternary "default" $access.account .Values.serviceAccount.create) }}
{{- $before := merge dict $account (default dict $live.access) }}
{{- /* Taking its name ends an unfinished hook, which would go on scaling to the previous number. */}}
{{- $check := ternary "check" "scale" (empty $unfinished) }}
{{ include "quipu.hook" (dict "root" . "name" $check "events" "pre-install,pre-upgrade" "weight" 0 "access" $before "containers" $checks) }}

{{- if and $live.ready (gt $highest $replicas) }}
---
{{ include "quipu.hook" (dict "root" . "name" "scale" "events" "pre-upgrade" "weight" 1 "access" $before "containers" (list (dict "name" "remove" "args" $remove))) }}
{{- end }}

{{- /* StatefulSets without pods, with their weights. Kubernetes validates the first before a node is removed. */}}
{{- $sets := dict }}
{{- if gt $highest $replicas }}{{ $_ := set $sets (print $name "-try") 0 }}{{ end }}
{{- $isRolling := and (eq .Values.updateStrategy.type "RollingUpdate") (le (int .Values.updateStrategy.partition) 1) }}
{{- if and $isRolling $highest (not $live.ready) (or $live.outdated (ne $highest $replicas)) }}
{{- /* No pod is ready, and none can become ready alone, so a rolling update would never finish. Helm deletes
the StatefulSet of this name with its pods, and the upgrade creates it again. The volumes stay. */}}
{{- $sets = dict (print $name "-try") 0 $name 1 }}
{{- end }}
{{- range $set, $weight := $sets }}
{{- $labels := dict "quipu/hook" $set }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: {{ quote $weight }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ include "quipu.headless" $ }}
  selector:
    matchLabels: {{ toJson $labels }}
  template: {{ merge (include "quipu.pod" $ | fromYaml) (dict "metadata" (dict "labels" $labels)) | toJson }}
  volumeClaimTemplates:
    {{- include "quipu.claims" $ | trim | nindent 4 }}
{{- end }}
---
{{- /* Kubernetes rejects other claims only after this hook. Without the key, the hook fails first, and prints the variable's name. */}}
{{- $guard := "STORAGE_HAS_CHANGED__ROLL_BACK_TO_THE_DEPLOYED_REVISION_AND_USE_HELM_UPGRADE" }}
{{- $variable := dict "name" $guard "valueFrom" (dict "configMapKeyRef" (dict "name" $name "key" (include "quipu.claimsKey" .) "optional" true)) }}
{{ include "quipu.hook" (dict "root" . "name" "rollback" "events" "pre-rollback" "weight" 1 "access" (merge dict $account $access) "containers" (list (dict "name" "remove" "variable" $variable "args" (append $remove (printf "--$(%s)" $guard))))) }}
---
{{- $events := "post-install,post-rollback" }}
{{- if or $unfinished (ne (len $live.ready) $replicas) (ne $highest $replicas) }}{{ $events = print $events ",post-upgrade" }}{{ end }}
{{ include "quipu.hook" (dict "root" . "name" "scale" "events" $events "weight" 1 "access" $access "containers" (list (dict "name" "scale" "args" $scale))) }}
---
{{ include "quipu.hook" (dict "root" . "name" "test-health" "events" "test" "weight" 0 "access" $access "containers" (list (dict "name" "health" "args" (list "cluster" "health")))) }}
{{- end }}
