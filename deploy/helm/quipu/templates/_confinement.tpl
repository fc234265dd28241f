{{/* Rejects a component that reaches for the rights or the data of the release: (list context component). */}}
{{- define "quipu.checkConfined" -}}
{{- $root := first . -}}
{{- $it := last . -}}
{{- $name := include "quipu.fullname" $root -}}
{{- $backup := default dict $root.Values.backup -}}
{{- $archive := default dict $root.Values.archive -}}

{{- /* YAML has line breaks that `nindent` does not indent, so the text after one would become fields of the Deployment. */ -}}
{{- if toJson $it | replace `\\` "" | regexMatch `\\u202[89]|[\x7f-\x9f]` -}}
{{- fail (printf "%s contains a control character or a Unicode line separator: remove it" $it.id) -}}
{{- end -}}

{{- /* `toYaml` does not quote this key, so it would merge fields that the checks below do not see. */ -}}
{{- if toJson $it | contains (print (toJson "<<") ":") -}}
{{- fail (printf "%s has the key \"<<\": remove it, or its quotes" $it.id) -}}
{{- end -}}

{{- range $it.allow -}}
{{- if not (regexMatch "^(describe|publish|subscribe|create|request|join):" .) -}}
{{- fail (printf "%s.allow: no component needs %s: use describe, publish, subscribe, create, request or join" $it.id .) -}}
{{- end -}}
{{- end -}}

{{- range $label, $_ := $it.labels -}}
{{- if hasPrefix "quipu/" $label }}{{ fail (printf "%s.labels: %s is set by the chart" $it.id $label) }}{{ end -}}
{{- end -}}

{{- $accounts := list (include "quipu.serviceAccount" $root) (include "quipu.hooksAccount" $root) $backup.serviceAccountName -}}
{{- if has $it.serviceAccountName (compact $accounts) -}}
{{- fail (printf "%s: the account %s belongs to the release: give the component its own" $it.id $it.serviceAccountName) -}}
{{- end -}}

{{- $volumes := list -}}
{{- range $it.volumes -}}
{{- $volumes = append $volumes .name -}}
{{- if hasKey . "hostPath" }}{{ fail (printf "%s.volumes: a hostPath can expose the Secrets of other pods: use a volume claim" $it.id) }}{{ end -}}
{{- with (.persistentVolumeClaim).claimName -}}
{{- if or (regexMatch (printf "^(data|journal)-%s-[0-9]+$" $name) .) (has . (list $backup.volumeClaim $archive.volumeClaim)) -}}
{{- fail (printf "%s: the claim %s belongs to the release: give the component its own" $it.id .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $it.volumeMounts -}}
{{- if not (has .name $volumes) }}{{ fail (printf "%s.volumeMounts: %s is not one of its volumes" $it.id .name) }}{{ end -}}
{{- end -}}

{{- $reserved := list (include "quipu.adminSecret" $root) (include "quipu.nodeSecret" $root) (print $name "-ca") $root.Values.http.oidcSecret $backup.keySecret $backup.s3Secret $archive.s3Secret -}}
{{- range include "quipu.secretsOf" $it | fromJsonArray -}}
{{- if or (has . $reserved) (hasPrefix "sh.helm.release." .) -}}
{{- fail (printf "%s: the Secret %s belongs to the release: give the component its own" $it.id .) -}}
{{- end -}}
{{- /* The name is rendered into the hook that has the certificate of admin. */ -}}
{{- if not (regexMatch "^[a-z0-9][-.a-z0-9]*$" .) }}{{ fail (printf "%s: %q is not the name of a Secret" $it.id .) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* The Secrets that a component reads, as a JSON list. */}}
{{- define "quipu.secretsOf" -}}
{{- $names := list -}}
{{- range .env }}{{ $names = append $names ((.valueFrom).secretKeyRef).name }}{{ end -}}
{{- range .envFrom }}{{ $names = append $names (.secretRef).name }}{{ end -}}
{{- range .volumes -}}
{{- $names = append $names (.secret).secretName -}}
{{- range (.projected).sources }}{{ $names = append $names (.secret).name }}{{ end -}}
{{- end -}}
{{- compact $names | toJson -}}
{{- end -}}
