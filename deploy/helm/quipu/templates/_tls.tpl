{{- define "quipu.nodeSecret" -}}
{{- default (printf "%s-tls" (include "quipu.fullname" .)) .Values.tls.nodeSecret -}}
{{- end -}}

{{- define "quipu.adminSecret" -}}
{{- default (printf "%s-admin" (include "quipu.fullname" .)) .Values.tls.adminSecret -}}
{{- end -}}

{{/* The prefix of the names in certificates. */}}
{{- define "quipu.trustDomain" -}}
spiffe://{{ dig "cluster" "name" "quipu" .Values.config }}
{{- end -}}

{{- define "quipu.scheme" -}}
{{- if .Values.tls.source }}quipus{{ else }}quipu{{ end -}}
{{- end -}}

{{- define "quipu.httpScheme" -}}
{{- if .Values.tls.source }}https{{ else }}http{{ end -}}
{{- end -}}

{{/* The protocol of the client and peer ports, for proxies and service meshes. */}}
{{- define "quipu.appProtocol" -}}
{{- if .Values.tls.source }}tls{{ else }}kubernetes.io/h2c{{ end -}}
{{- end -}}

{{/* The variables with which a quipu command logs in as admin. */}}
{{- define "quipu.adminEnv" -}}
- name: QUIPU_TLS_CA
  value: /etc/quipu-admin/ca.crt
- name: QUIPU_TLS_CERT
  value: /etc/quipu-admin/tls.crt
- name: QUIPU_TLS_KEY
  value: /etc/quipu-admin/tls.key
{{- end -}}

{{/* Mounts the volume of this name as a whole, because a subPath never receives a renewal. */}}
{{- define "quipu.secretMount" -}}
- name: {{ . }}
  mountPath: /etc/quipu-{{ . }}
  readOnly: true
{{- end -}}

{{/* (list volume secret). A node rejects a key that all users may read; fsGroup gives it access. */}}
{{- define "quipu.secretVolume" -}}
- name: {{ index . 0 }}
  secret:
    secretName: {{ index . 1 }}
    defaultMode: 0440
{{- end -}}

{{/* The hosts under which clients reach the nodes, as JSON. The wildcard covers future pods. */}}
{{- define "quipu.hosts" -}}
{{- $name := include "quipu.fullname" . -}}
{{- $short := printf "%s.%s" $name .Release.Namespace -}}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain -}}
{{- $hosts := list (printf "*.%s.%s" (include "quipu.headless" .) $domain) -}}
{{- $hosts = concat $hosts (list (printf "%s.%s" $name $domain) (printf "%s.svc" $short) $short $name) -}}
{{- if .Values.external.enabled -}}
{{- range .Values.external.addresses -}}
{{- $hosts = append $hosts (regexReplaceAll ":[0-9]+$" . "" | trimAll "[]") -}}
{{- end -}}
{{- end -}}
{{- range include "quipu.kafkaExternals" . | fromJsonArray -}}
{{- $hosts = append $hosts (regexReplaceAll ":[0-9]+$" . "") -}}
{{- end -}}
{{- concat $hosts .Values.tls.certManager.extraHosts | uniq | toJson -}}
{{- end -}}

{{/* The start of an object of cert-manager: (list context kind suffix). */}}
{{- define "quipu.certManagerObject" -}}
{{- $root := index . 0 -}}
apiVersion: cert-manager.io/v1
kind: {{ index . 1 }}
metadata:
  name: {{ include "quipu.fullname" $root }}-{{ index . 2 }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" (list $root "tls") | nindent 4 }}
{{- end -}}

{{/* The fields that the certificates of the nodes and of admin have in common. */}}
{{- define "quipu.issued" -}}
{{- $own := dict "kind" "Issuer" "name" (printf "%s-ca" (include "quipu.fullname" .)) -}}
duration: {{ .Values.tls.certManager.duration }}
privateKey:
  algorithm: ECDSA
  size: 256
  rotationPolicy: Always
issuerRef:
  {{- toYaml (default $own .Values.tls.certManager.issuerRef) | nindent 2 }}
{{- end -}}
