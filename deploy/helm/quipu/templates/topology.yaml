{{- if or .Values.topology.topics .Values.topology.policies .Values.topology.roles .Values.topology.users }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quipu.fullname" . }}-topology
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quipu.labels" (list . "topology") | nindent 4 }}
data:
  topology.yaml: |
    apiVersion: quipu/v1
    topics:
      {{- toYaml .Values.topology.topics | nindent 6 }}
    policies:
      {{- toYaml .Values.topology.policies | nindent 6 }}
    {{- with .Values.topology.roles }}
    roles:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- with .Values.topology.users }}
    users:
      {{- toYaml . | nindent 6 }}
    {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quipu.fullname" . }}-topology
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quipu.labels" (list . "topology") | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 20
  activeDeadlineSeconds: {{ int .Values.topology.timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- include "quipu.labels" (list . "topology") | nindent 8 }}
    spec:
      {{- include "quipu.podCommon" . | nindent 6 }}
      # Retry until the nodes respond. Applying the topology is idempotent.
      restartPolicy: OnFailure
      containers:
        {{- $args := list "cluster" "apply" "--file" "/etc/quipu-topology/topology.yaml" "--yes" }}
        {{- $mounts := list (dict "name" "topology" "mountPath" "/etc/quipu-topology" "readOnly" true) }}
        {{- include "quipu.commandContainer" (dict "root" . "name" "apply" "args" $args "mounts" $mounts) | nindent 8 }}
      volumes:
        - name: topology
          configMap:
            name: {{ include "quipu.fullname" . }}-topology
        {{- if .Values.tls.source }}
        {{- include "quipu.adminVolume" . | nindent 8 }}
        {{- end }}
{{- end }}
