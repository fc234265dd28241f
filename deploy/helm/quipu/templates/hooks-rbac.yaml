{{- /* These are hooks, so that they exist before the first installation. They stay, because a hook can outlive Helm. */ -}}
{{- define "quipu.hooksMetadata" -}}
metadata:
  name: {{ include "quipu.hooksAccount" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" (list . "hook") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
{{- end }}
{{- $name := include "quipu.fullname" . -}}
apiVersion: v1
kind: ServiceAccount
{{ include "quipu.hooksMetadata" . }}
    helm.sh/hook-weight: "-3"
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "quipu.hooksMetadata" . }}
    helm.sh/hook-weight: "-3"
rules:
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  - {apiGroups: [""], resources: [serviceaccounts], resourceNames: [{{ include "quipu.serviceAccount" . | quote }}], verbs: [get]}
  # Records the size of the cluster.
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-cluster-id], verbs: [get, patch]}
  # Ends the post hook of an earlier operation.
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $name }}-scale], verbs: [delete]}
  # Replaces all pods if none is ready.
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [delete]}
  {{- if include "quipu.hasAdmissionPolicy" . }}
  # Clears a scale-down. The role `admin` lacks this right.
  - {apiGroups: [apps], resources: [statefulsets/status], resourceNames: [{{ quote $name }}], verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "quipu.hooksMetadata" . }}
    # Only a cluster administrator may bind a Role that does not exist yet.
    helm.sh/hook-weight: "-2"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "quipu.hooksAccount" . }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "quipu.hooksAccount" . }}, namespace: {{ .Release.Namespace | quote }}}
