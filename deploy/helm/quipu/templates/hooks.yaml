{{- /* Argo CD keeps only one of two hooks with the same kind and name. */ -}}
{{- $name := include "quipu.fullname" . }}
{{- $labels := dict "quipu/hook" (print $name "-try") }}
# It has no pods. Kubernetes validates it before the next hook removes a node.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quipu.hookPrefix" . }}-try
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
  serviceName: {{ include "quipu.headless" . }}
  selector:
    matchLabels: {{ toJson $labels }}
  template: {{ merge (include "quipu.pod" . | fromYaml) (dict "metadata" (dict "labels" $labels)) | toJson }}
  volumeClaimTemplates:
    {{- include "quipu.claims" . | trim | nindent 4 }}
---
{{- $wanted := include "quipu.wanted" . | fromYaml }}
{{- $env := list (dict "name" "WANTED" "value" (toJson $wanted | replace "$" "$$")) }}
{{- /* The running pods may still use the Secret with the default name. */}}
{{- $logins := list $wanted.adminSecret (print $name "-admin") }}
{{- $secrets := include "quipu.hookSecrets" (list (concat $logins (keys $wanted.secrets)) "") | fromYaml }}
{{- $check := dict "name" "check" "args" (list "kubernetes" "pre-hook") "mounts" $secrets.mounts "env" (concat $env (include "quipu.checkedEnv" . | fromYamlArray)) }}
{{ include "quipu.hook" (dict "root" . "name" "check" "events" "pre-install,pre-upgrade,pre-rollback" "weight" 0 "api" true "containers" (list $check) "spec" (pick $secrets "volumes")) }}
{{- if not .Values.stopped }}
---
{{- $access := include "quipu.access" . | fromYaml }}
{{- $secrets = include "quipu.hookSecrets" (list $logins (default "" $access.secret)) | fromYaml }}
{{- $scale := dict "name" "scale" "args" (list "kubernetes" "post-hook") "mounts" $secrets.mounts "env" $env }}
{{ include "quipu.hook" (dict "root" . "name" "scale" "events" "post-install,post-upgrade,post-rollback" "weight" 1 "api" true "containers" (list $scale) "spec" (pick $secrets "volumes")) }}
---
{{ include "quipu.hook" (dict "root" . "name" "test-health" "events" "test" "weight" 0 "access" $access "containers" (list (dict "name" "health" "args" (list "cluster" "health")))) }}
{{- end }}
