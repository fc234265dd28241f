{{- if .Values.pdb.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quipu.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" (list . "node") | nindent 4 }}
spec:
  maxUnavailable: {{ int .Values.pdb.maxUnavailable }}
  unhealthyPodEvictionPolicy: {{ .Values.pdb.unhealthyPodEvictionPolicy }}
  selector:
    matchLabels:
      {{- include "quipu.selector" . | nindent 6 }}
{{- end }}
