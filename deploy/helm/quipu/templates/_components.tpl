{{/* The entries of rules, sinks and outbox with their defaults, as a JSON list. workload names the Deployment. */}}
{{- define "quipu.components" -}}
{{- $components := list -}}
{{- range $kind, $entries := dict "rules" .Values.rules "sinks" .Values.sinks "outbox" .Values.outbox -}}
{{- range $name, $entry := $entries -}}
{{- /* An entry that is removed with null may still have its key. */ -}}
{{- if $entry -}}
{{- $id := printf "%s.%s" $kind $name -}}
{{- $it := dict "kind" $kind "name" $name "id" $id "replicas" 1 -}}
{{- $_ := set $it "workload" (printf "%s-%s-%s" (include "quipu.fullname" $) $kind $name) -}}
{{- $_ := set $it "resources" (fromYaml "{requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Gi}}") -}}
{{- if eq $kind "rules" }}{{ $_ := set $it "group" $id }}{{ end -}}
{{- range $key, $value := $entry }}{{ $_ := set $it $key $value }}{{ end -}}
{{- if and (hasKey $it "file") (not (kindIs "string" $it.file)) }}{{ $_ := set $it "file" (toYaml $it.file) }}{{ end -}}
{{- with $it.postgres -}}
{{- $url := dict "name" "QUIPU_POSTGRES" "valueFrom" (dict "secretKeyRef" (dict "name" .secret "key" (default "url" .key))) -}}
{{- $_ := set $it "env" (append (default list $it.env) $url) -}}
{{- end -}}
{{- if or $.Values.stopped $.Values.restoring }}{{ $_ := set $it "replicas" 0 }}{{ end -}}
{{- $components = append $components $it -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $components -}}
{{- end -}}

{{/* A component as `quipu kubernetes` reads it. */}}
{{- define "quipu.description" -}}
{{- pick . "id" "kind" "file" "topics" "group" "from" "allow" | toJson -}}
{{- end -}}

{{/* The components that have a login, as a JSON list. */}}
{{- define "quipu.logins" -}}
{{- $ids := ternary list (list "backup") (empty (.Values.backup).url) -}}
{{- range include "quipu.components" . | fromJsonArray }}{{ $ids = append $ids .id }}{{ end -}}
{{- toJson $ids -}}
{{- end -}}

{{/* The command line of a component, as a YAML list. */}}
{{- define "quipu.componentArgs" -}}
- {{ if eq .kind "sinks" }}sink{{ else }}{{ .kind }}{{ end }}
- run
{{- if .file }}
- /etc/quipu-file/file
{{- end }}
{{- if eq .kind "rules" }}
{{- range .topics }}
- {{ print "--topic=" . | quote }}
{{- end }}
{{- end }}
{{- range $flag, $value := pick . "group" "from" "timeout" "keep" }}
- {{ printf "--%s=%s" $flag $value | quote }}
{{- end }}
- --wait
{{- end -}}

{{/* Rejects what no single file shows: a group that two components share, and a variable without a source. */}}
{{- define "quipu.checkComponents" -}}
{{- $owners := dict -}}
{{- range $it := . -}}
{{- $groups := compact (list .group) -}}
{{- if eq .kind "sinks" -}}
{{- $sinks := (fromYaml .file).sinks -}}
{{- if kindIs "slice" $sinks -}}
{{- range $sinks }}{{ if kindIs "map" . }}{{ $groups = append $groups (print "sink." .name) }}{{ end }}{{ end -}}
{{- end -}}
{{- $variables := list -}}
{{- range .env }}{{ $variables = append $variables (printf "${%s}" .name) }}{{ end -}}
{{- range regexFindAll "[$][{]\\w+[}]" (toJson $sinks) -1 -}}
{{- if not (or $it.envFrom (has . $variables)) -}}
{{- fail (printf "%s: the file uses %s: set it in env or envFrom" $it.id .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range uniq $groups -}}
{{- if hasKey $owners . -}}
{{- fail (printf "%s and %s share the group %s, so each would get only some events: rename one" (get $owners .) $it.id .) -}}
{{- end -}}
{{- $_ := set $owners . $it.id -}}
{{- end -}}
{{- range .volumes -}}
{{- if has .name (list "file" "component" "admin" "ca" "token") -}}
{{- fail (printf "%s.volumes: the name %s is in use" $it.id .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A volume with the pod's annotation quipu/NAME as the file NAME. A change of it replaces the pod. */}}
{{- define "quipu.annotationVolume" -}}
- name: {{ . }}
  downwardAPI:
    items:
      - path: {{ . }}
        fieldRef:
          fieldPath: metadata.annotations['quipu/{{ . }}']
{{- end -}}

{{/*
The parts of a pod that has its own login, as YAML: (list context component servers flags).
Only `container` has the certificate of admin. `env` and `mounts` are for the container that uses the token.
*/}}
{{- define "quipu.login" -}}
{{- $root := index . 0 -}}
annotations:
  quipu/component: {{ include "quipu.description" (index . 1) | toJson }}
env:
  - {name: QUIPU_TLS_CA, value: /etc/quipu-ca/ca.crt}
  - {name: QUIPU_TOKEN_FILE, value: /etc/quipu-token/token}
mounts:
  {{- include "quipu.secretMount" "ca" | nindent 2 }}
  {{- include "quipu.secretMount" "token" | nindent 2 }}
container:
  name: login
  {{- include "quipu.containerCommon" $root | nindent 2 }}
  args: {{ concat (list "kubernetes" "login" "/etc/quipu-component/component" "/etc/quipu-token/token") (index . 3) | toJson }}
  resources: {{ toJson $root.Values.hooks.resources }}
  env:
    - {name: QUIPU_SERVERS, value: {{ index . 2 | quote }}}
    {{- include "quipu.adminEnv" $root | nindent 4 }}
  volumeMounts:
    - {name: token, mountPath: /etc/quipu-token}
    {{- include "quipu.secretMount" "admin" | nindent 4 }}
    {{- include "quipu.secretMount" "component" | nindent 4 }}
volumes:
  - name: token
    emptyDir: {medium: Memory, sizeLimit: 1Mi}
  {{- include "quipu.annotationVolume" "component" | nindent 2 }}
  {{- include "quipu.secretVolume" (list "admin" (include "quipu.adminSecret" $root)) | nindent 2 }}
  {{- include "quipu.secretVolume" (list "ca" (include "quipu.adminSecret" $root)) | nindent 2 }}
      items: [{key: ca.crt, path: ca.crt}]
{{- end -}}

{{/* The file for `quipu cluster apply`, or nothing. JSON writes large numbers without an exponent. */}}
{{- define "quipu.topology" -}}
{{- $topology := dict -}}
{{- range $key, $value := omit (default dict .Values.topology) "apiVersion" "timeoutSeconds" -}}
{{- if or $value (kindIs "string" $value) }}{{ $_ := set $topology $key $value }}{{ end -}}
{{- end -}}
{{- if $topology }}{{ set $topology "apiVersion" "quipu/v1" | toPrettyJson }}{{ end -}}
{{- end -}}
