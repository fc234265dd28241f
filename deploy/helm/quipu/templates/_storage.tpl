{{/* The volumes of a node by name, as YAML. After --reuse-values, storage.journal may be missing. */}}
{{- define "quipu.volumes" -}}
{{- with .Values.storage -}}
data: {{ pick . "size" "className" | toJson }}
{{- if (.journal).size }}
journal: {{ dict "size" .journal.size "className" (default .className .journal.className) | toJson }}
{{- end }}
{{- end -}}
{{- end -}}

{{- define "quipu.claims" -}}
{{- range $name, $volume := include "quipu.volumes" . | fromYaml }}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: {{ $name }}
    # Immutable, so it contains no version.
    labels:
      {{- include "quipu.selector" $ | nindent 6 }}
    {{- with $.Values.storage.annotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    accessModes: {{ toJson $.Values.storage.accessModes }}
    {{- with $volume.className }}
    storageClassName: {{ . }}
    {{- end }}
    resources:
      requests:
        storage: {{ $volume.size }}
{{- end }}
{{- end -}}

{{/* The mounts that put the journal's volume into the data directory: (list suffixOfNames root).
The first makes the kubelet create data/ with the permissions of its volume. The container runtime
would create it writable only for root. The second subPath keeps lost+found out of copies. */}}
{{- define "quipu.journalMounts" -}}
- name: data{{ first . }}
  mountPath: {{ last . }}/data
  subPath: data
- name: journal{{ first . }}
  mountPath: {{ last . }}/data/journal
  subPath: journal
{{- end -}}

{{/* Rejects a volume below the journal's needs in docs/how-to/size.md, with the node's defaults. */}}
{{- define "quipu.checkJournalSize" -}}
{{- $config := .Values.config -}}
{{- $shards := $config.cluster | default dict | dig "shards-per-node" "" | default 2 | mul 3 | add1 -}}
{{- $checkpoint := $config.storage | default dict | dig "checkpoint-bytes" "" | default "128MiB" | include "quipu.mebibytes" -}}
{{- $kept := $config.storage | default dict | dig "journal-bytes-kept" "" | default "512MiB" | include "quipu.mebibytes" -}}
{{- $files := $config.journal | default dict | dig "file-bytes" "" | default "64MiB" | include "quipu.mebibytes" | mul 2 -}}
{{- $needed := add (mul $shards $checkpoint) $kept $files (max 1024 $files) -}}
{{- $size := .Values.storage.journal.size -}}
{{- if lt (include "quipu.mebibytes" $size | int64) (mul 2 $needed) -}}
{{- fail (printf "storage.journal.size: %s is too small, because the journal can need %dMi, and a rebuilt node also keeps its old one: use at least %dMi, or lower config.storage.checkpoint-bytes or config.storage.journal-bytes-kept" $size $needed (mul 2 $needed)) -}}
{{- end -}}
{{- end -}}

{{/* Rejects values that do not fit the volumes: (list context claimTemplates claims).
There are no templates after an uninstallation, or while the volumes are being enlarged. */}}
{{- define "quipu.checkClaims" -}}
{{- $root := index . 0 -}}
{{- $templates := index . 1 -}}
{{- $set := include "quipu.fullname" $root -}}
{{- $storage := $root.Values.storage -}}
{{- $volumes := include "quipu.volumes" $root | fromYaml -}}
{{- $claims := dict -}}
{{- $names := list -}}
{{- range $templates }}{{ $names = append $names .metadata.name }}{{ end -}}
{{- range index . 2 -}}
{{- if regexMatch (printf "^(data|journal)-%s-[0-9]+$" $set) .metadata.name -}}
{{- $_ := set $claims .metadata.name . -}}
{{- if not $templates }}{{ $names = append $names (splitList "-" .metadata.name | first) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if and $names (ne (has "journal" $names) (hasKey $volumes "journal")) -}}
{{- $words := ternary (list "removed" "set storage.journal.size again") (list "added" "leave storage.journal.size empty") (has "journal" $names) -}}
{{- fail (printf "storage.journal cannot be %s, because the nodes of %s have volumes and would not find their journals: %s, or restore a backup into a new installation with new volume claims" (first $words) $set (last $words)) -}}
{{- end -}}

{{- $kubectl := printf "\n  kubectl -n %s" $root.Release.Namespace -}}
{{- $changed := list -}}
{{- $patches := "" -}}
{{- $deletions := "" -}}
{{- range $templates -}}
{{- $name := .metadata.name -}}
{{- range $root.Values.maintenance.volumes -}}
{{- $claim := printf "%s-%s-%d" $name $set (int .) -}}
{{- if and $root.Values.stopped (not (hasKey $claims $claim)) -}}
{{- fail (printf "maintenance.volumes: pod %d has no volume claim %s: remove it from the list" (int .) $claim) -}}
{{- end -}}
{{- end -}}
{{- $volume := get $volumes $name -}}
{{- $size := .spec.resources.requests.storage -}}
{{- $growth := sub (include "quipu.mebibytes" $volume.size) (include "quipu.mebibytes" $size) -}}
{{- $before := list (default "" .spec.storageClassName) .spec.accessModes (default dict .metadata.annotations) -}}
{{- if or $growth (ne (toJson $before) (list $volume.className $storage.accessModes (default dict $storage.annotations) | toJson)) -}}
{{- $changed = append $changed (printf "%s for %s" $size $name) -}}
{{- $bound := list -}}
{{- range $claim, $_ := $claims -}}
{{- if and (hasPrefix $name $claim) .spec.volumeName -}}
{{- $bound = append $bound $claim -}}
{{- else if hasPrefix $name $claim -}}
{{- $deletions = printf "%s%s delete pod/%s pvc/%s --ignore-not-found" $deletions $kubectl (trimPrefix (print $name "-") $claim) $claim -}}
{{- end -}}
{{- end -}}
{{- if and $bound (gt $growth 0) -}}
{{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" $volume.size))) | toJson -}}
{{- $patches = printf "%s%s patch pvc %s -p '%s'" $patches $kubectl (join " " $bound) $patch -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $changed -}}
{{- fail (printf "storage: Kubernetes cannot change the claims of a StatefulSet (now %s). Existing volumes can only grow; other changes apply to new volumes. Run these commands, which stop no running pod, and repeat the upgrade:%s%s delete statefulset %s --cascade=orphan%s\n" (join ", " $changed) $patches $kubectl $set $deletions) -}}
{{- end -}}
{{- end -}}

{{/* A size of Kubernetes or of a setting as a number, because Kubernetes stores 1024Mi as 1Gi. */}}
{{- define "quipu.mebibytes" -}}
{{- $text := include "quipu.text" . | upper -}}
{{- $units := dict "K" 1000 "M" 1000000 "G" 1000000000 "T" 1000000000000 "KI" 1024 "MI" 1048576 "GI" 1073741824 "TI" 1099511627776 -}}
{{- div (mulf (regexFind "[0-9.]+" $text) (regexFind "[KMGT]I?" $text | get $units | default 1)) 1048576 -}}
{{- end -}}
