{{- /* Checks the components and the topology, before any other hook changes something. */}}
{{- $files := dict }}
{{- $args := list "kubernetes" "check-files" }}
{{- range include "quipu.components" . | fromJsonArray }}
{{- $_ := set $files .id (include "quipu.description" .) }}
{{- $args = append $args (print "/etc/quipu-files/" .id) }}
{{- end }}
{{- with include "quipu.topology" . }}
{{- $_ := set $files "topology" . }}
{{- $args = append $args "--topology=/etc/quipu-files/topology" }}
{{- end }}
{{- if $files }}
{{- $name := print (include "quipu.hookPrefix" .) "-files" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" (list . "hook") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- toYaml $files | nindent 2 }}
---
{{- /* Before an installation, only the account of the hooks exists, and no certificate. */}}
{{- $access := dict "account" (include "quipu.hooksAccount" .) "servers" (include "quipu.servers" .) }}
{{- $check := dict "name" "check" "args" $args "mounts" (include "quipu.secretMount" "files" | fromYamlArray) }}
{{- $spec := dict "volumes" (list (dict "name" "files" "configMap" (dict "name" $name))) }}
{{ include "quipu.hook" (dict "root" . "name" "files" "events" "pre-install,pre-upgrade" "weight" -1 "access" $access "containers" (list $check) "spec" $spec) }}
{{- end }}
