{{/* Names. They must never change, because volume names and addresses contain them. */}}
{{- define "quipu.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 48 | trimSuffix "-" -}}
{{- end -}}

{{- define "quipu.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 48 | trimSuffix "-" -}}
{{- else -}}
{{- $name := include "quipu.name" . -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 48 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 48 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "quipu.headless" -}}
{{- include "quipu.fullname" . }}-headless
{{- end -}}

{{- define "quipu.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "quipu.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "quipu.image" -}}
{{- if .Values.image.digest -}}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest -}}
{{- else -}}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag | include "quipu.text") -}}
{{- end -}}
{{- end -}}

{{/* Selector labels. They are immutable in a StatefulSet, so they contain no version. */}}
{{- define "quipu.selector" -}}
app.kubernetes.io/name: {{ include "quipu.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: node
{{- end -}}

{{/* Labels of an object: (list context component). */}}
{{- define "quipu.labels" -}}
{{- $root := index . 0 -}}
{{- $labels := dict
  "app.kubernetes.io/version" $root.Chart.AppVersion
  "app.kubernetes.io/part-of" "quipu"
  "app.kubernetes.io/managed-by" $root.Release.Service
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") -}}
app.kubernetes.io/name: {{ include "quipu.name" $root }}
app.kubernetes.io/instance: {{ $root.Release.Name }}
app.kubernetes.io/component: {{ index . 1 }}
{{ mergeOverwrite $labels $root.Values.commonLabels | toYaml }}
{{- end -}}

{{/* (list context ordinal). The ordinal may be a reference to a variable. */}}
{{- define "quipu.podName" -}}
{{- printf "%s-%v" (include "quipu.fullname" (index . 0)) (index . 1) -}}
{{- end -}}

{{/* The DNS name of the headless service. */}}
{{- define "quipu.domain" -}}
{{- include "quipu.headless" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain -}}
{{- end -}}

{{- define "quipu.podHost" -}}
{{- include "quipu.podName" . }}.{{ include "quipu.domain" (index . 0) -}}
{{- end -}}

{{/* The bootstrap service for clients. */}}
{{- define "quipu.servers" -}}
{{- printf "%s.%s.svc.%s:%d" (include "quipu.fullname" .) .Release.Namespace .Values.clusterDomain (int .Values.listeners.client.port) -}}
{{- end -}}

{{/* Bootstrap addresses for the chart's own commands: the pods that remain, by name. */}}
{{- define "quipu.podServers" -}}
{{- $root := . -}}
{{- $addresses := list -}}
{{- range $ordinal := untilStep 1 (int (add1 (min 5 .Values.replicas))) 1 -}}
{{- $addresses = append $addresses (printf "%s:%d" (include "quipu.podHost" (list $root $ordinal)) (int $root.Values.listeners.client.port)) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{/* The address of a pod for Kafka clients outside Kubernetes. (list context ordinal) */}}
{{- define "quipu.kafkaExternal" -}}
{{- (index . 0).Values.kafka.external.address | replace "{ordinal}" (index . 1 | toString) -}}
{{- end -}}

{{/* Those addresses of all pods, as JSON; none unless kafka.external is enabled. */}}
{{- define "quipu.kafkaExternals" -}}
{{- $addresses := list -}}
{{- if .Values.kafka.external.enabled -}}
{{- range $ordinal := untilStep 1 (int (add1 .Values.replicas)) 1 -}}
{{- $addresses = append $addresses (include "quipu.kafkaExternal" (list $ $ordinal)) -}}
{{- end -}}
{{- end -}}
{{- toJson $addresses -}}
{{- end -}}

{{/* ip:port, with brackets around IPv6. (list context port) */}}
{{- define "quipu.bind" -}}
{{- $address := (index . 0).Values.listeners.bindAddress -}}
{{- if contains ":" $address -}}
{{- printf "[%s]:%d" $address (index . 1 | int) -}}
{{- else -}}
{{- printf "%s:%d" $address (index . 1 | int) -}}
{{- end -}}
{{- end -}}

{{/* Fields common to all containers that run quipu. */}}
{{- define "quipu.containerCommon" -}}
image: {{ include "quipu.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [/usr/bin/quipu]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  {{- toYaml .Values.securityContext | nindent 2 }}
{{- end -}}

{{/* Fields common to all pods of the chart, other than containers and volumes. */}}
{{- define "quipu.podCommon" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
