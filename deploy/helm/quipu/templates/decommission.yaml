{{- with include "quipu.toDecommission" . | fromJsonArray }}
{{- $ids := . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quipu.fullname" $ }}-decommission
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "quipu.labels" (list $ "decommission") | nindent 4 }}
  annotations:
    # Runs before any other change, so that a failure leaves all pods in place.
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Not retried: the next upgrade decommissions any nodes that remain.
  backoffLimit: 0
  activeDeadlineSeconds: {{ int $.Values.scaleDown.timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- include "quipu.labels" (list $ "decommission") | nindent 8 }}
    spec:
      {{- include "quipu.podCommon" $ | nindent 6 }}
      restartPolicy: Never
      # One at a time; each container waits until its node is removed.
      {{- with initial $ids }}
      initContainers:
        {{- range . }}
        {{- include "quipu.commandContainer" (dict "root" $ "name" (printf "node-%d" (int64 .)) "args" (list "node" "decommission" (toString (int64 .)) "--yes")) | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        {{- $last := last $ids | int64 }}
        {{- include "quipu.commandContainer" (dict "root" $ "name" (printf "node-%d" $last) "args" (list "node" "decommission" (toString $last) "--yes")) | nindent 8 }}
      {{- if $.Values.tls.source }}
      volumes:
        {{- include "quipu.adminVolume" $ | nindent 8 }}
      {{- end }}
{{- end }}
