{{- /* The installation for a restore sets topology=null. */}}
{{- if and .Values.topology (or .Values.topology.topics .Values.topology.policies .Values.topology.roles .Values.topology.users) }}
{{- $topology := deepCopy .Values.topology }}
{{- range $item := concat $topology.topics $topology.policies }}
{{- range $key, $value := $item.config }}{{ $_ := set $item.config $key (include "quipu.text" $value) }}{{ end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quipu.fullname" . }}-topology
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" (list . "topology") | nindent 4 }}
data:
  topology.yaml: |
    apiVersion: quipu/v1
    topics:
      {{- toYaml $topology.topics | nindent 6 }}
    policies:
      {{- toYaml $topology.policies | nindent 6 }}
    {{- with .Values.topology.roles }}
    roles:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- with .Values.topology.users }}
    users:
      {{- toYaml . | nindent 6 }}
    {{- end }}
{{- if not .Values.stopped }}
---
{{- $mounts := list (dict "name" "topology" "mountPath" "/etc/quipu-topology" "readOnly" true) }}
{{- $apply := dict "name" "apply" "args" (list "cluster" "apply" "--file" "/etc/quipu-topology/topology.yaml" "--yes") "mounts" $mounts }}
{{- $volume := dict "name" "topology" "configMap" (dict "name" (print (include "quipu.fullname" .) "-topology")) }}
{{- /* Retried until the nodes respond. Applying the topology is idempotent. */}}
{{- $spec := dict "restartPolicy" "OnFailure" "activeDeadlineSeconds" (int .Values.topology.timeoutSeconds) "volumes" (list $volume) }}
{{ include "quipu.hook" (dict "root" . "name" "topology" "events" "post-install,post-upgrade" "weight" 2 "access" (include "quipu.access" . | fromYaml) "containers" (list $apply) "spec" $spec) }}
{{- end }}
{{- end }}
