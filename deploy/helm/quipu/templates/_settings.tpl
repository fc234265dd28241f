{{/* The peer addresses of all pods. */}}
{{- define "quipu.peers" -}}
{{- range $ordinal := untilStep 1 (int (add1 .Values.replicas)) 1 -}}
{{- if gt $ordinal 1 }},{{ end }}{{ include "quipu.podHost" (list $ $ordinal) }}:{{ int $.Values.listeners.peer.port }}
{{- end -}}
{{- end -}}

{{/* The settings that the chart manages, as YAML. They must not depend on the number of pods. */}}
{{- define "quipu.ownSettings" -}}
{{- $pod := list . "$(POD_ORDINAL)" -}}
{{- $host := include "quipu.podHost" $pod -}}
{{- $client := int .Values.listeners.client.port -}}
# A subdirectory, because the root of the volume contains files such as lost+found.
node.data-dir: /var/lib/quipu/data
cluster.join: {{ include "quipu.domain" . }}:{{ int .Values.listeners.peer.port }}
cluster.rejoin: true
{{- if .Values.formOnce }}
cluster.form-permit: /var/lib/quipu/form-permit
cluster.form-permit-command: {{ include "quipu.startAnew" . | printf "%s # for a restore, set the value restoring=true first" | quote }}
{{- end }}
{{- if include "quipu.rackLabel" . }}
node.rack-file: /var/lib/quipu/rack
{{- end }}
# CoreDNS caches the previous address of a pod for 30 seconds.
cluster.dns-cache-time: 32s
listeners.insecure: {{ .Values.insecure }}
listeners.peer-advertise: {{ $host }}:{{ int .Values.listeners.peer.port }}
{{- range $name, $port := include "quipu.ports" . | fromYaml }}
listeners.{{ $name }}: {{ include "quipu.bind" (list $ $port) | quote }}
{{- end }}
{{- if .Values.external.enabled }}
# The console is a client of all nodes, and a pod may not reach their external addresses.
http.node-addresses:
  {{- range $index, $address := .Values.external.addresses }}
  - {{ $address }}={{ include "quipu.podHost" (list $ (add1 $index)) }}:{{ $client }}
  {{- end }}
{{- else }}
listeners.client-advertise: {{ $host }}:{{ $client }}
{{- end }}
{{- if .Values.kafka.enabled }}
listeners.kafka-advertise: {{ $host }}:{{ int .Values.kafka.port }}
{{- end }}
{{- if .Values.kafka.external.enabled }}
listeners.kafka-external-advertise: {{ include "quipu.kafkaExternal" $pod | quote }}
{{- end }}
{{- if .Values.tls.source }}
tls.certificate: /etc/quipu-tls/tls.crt
tls.key: /etc/quipu-tls/tls.key
tls.ca: /etc/quipu-tls/ca.crt
tls.peer-names: {{ printf "%s/node" (include "quipu.trustDomain" .) | quote }}
{{- end }}
{{- if not (dig "cluster" "name" "" .Values.config) }}
console.name: {{ printf "%s/%s" .Release.Namespace .Release.Name | quote }}
{{- end }}
{{- with (.Values.archive).url }}
archive.url: {{ replace "$" "$$" . | quote }}
{{- end }}
{{- if .Values.http.oidcSecret }}
console.oidc-client-secret: file:/etc/quipu-oidc/client-secret
{{- end }}
{{- end -}}

{{/* The ports of the open listeners by name, as YAML. */}}
{{- define "quipu.ports" -}}
client: {{ int .Values.listeners.client.port }}
peer: {{ int .Values.listeners.peer.port }}
metrics: {{ int .Values.listeners.metrics.port }}
{{- range $name, $listener := dict "kafka" .Values.kafka "kafka-external" .Values.kafka.external "http" .Values.http "schema-registry" .Values.schemaRegistry }}
{{- if $listener.enabled }}
{{ $name }}: {{ int (default $listener.port $listener.containerPort) }}
{{- end }}
{{- end }}
{{- end -}}

{{/* A value as the node reads it. JSON writes large numbers without an exponent. */}}
{{- define "quipu.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else if kindIs "slice" . }}{{ join "," . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* All settings as variables, so that they belong to a pod's revision. They follow POD_ORDINAL. */}}
{{- define "quipu.settings" -}}
{{- $settings := include "quipu.ownSettings" . | fromYaml -}}
{{- range $section, $keys := .Values.config -}}
{{- range $key, $value := $keys -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $settings (printf "%s.%s" $section $key) (include "quipu.text" $value | replace "$" "$$") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $env := list -}}
{{- range $key, $value := $settings -}}
{{- $name := $key | replace "." "__" | replace "-" "_" | upper | print "QUIPU_" -}}
{{- $env = append $env (dict "name" $name "value" (include "quipu.text" $value)) -}}
{{- end -}}
{{- toYaml $env -}}
{{- end -}}

{{/* Settings that the values list for each pod: TOML by ordinal, as JSON. */}}
{{- define "quipu.podFiles" -}}
{{- $files := dict -}}
{{- range $ordinal, $rack := .Values.rack.byOrdinal -}}
{{- $_ := set $files $ordinal (printf "[node]\nrack = %q\n" $rack) -}}
{{- end -}}
{{- range $index, $address := ternary .Values.external.addresses list .Values.external.enabled -}}
{{- $ordinal := add1 $index | toString -}}
{{- $_ := set $files $ordinal (printf "%s[listeners]\nclient-advertise = %q\n" (get $files $ordinal) $address) -}}
{{- end -}}
{{- toJson $files -}}
{{- end -}}
