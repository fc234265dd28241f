# `helm test`: runs the cluster health check.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "quipu.fullname" . }}-test-health
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "quipu.labels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "quipu.podCommon" . | nindent 2 }}
  restartPolicy: Never
  containers:
    {{- include "quipu.commandContainer" (dict "root" . "name" "health" "args" (list "cluster" "health")) | nindent 4 }}
  {{- if .Values.tls.source }}
  volumes:
    {{- include "quipu.adminVolume" . | nindent 4 }}
  {{- end }}
