{{/* Checks that the schema cannot express. The StatefulSet includes them, so they always run. */}}
{{- define "quipu.checks" -}}
{{- $replicas := int .Values.replicas -}}

{{- if not (include "quipu.fullname" . | regexMatch "^[a-z][-a-z0-9]*$") -}}
{{- fail (printf "%s is not a valid name for a Service, which must start with a letter and have no dot: set fullnameOverride, or choose another release name" (include "quipu.fullname" .)) -}}
{{- end -}}

{{- /* Helm replaces the object of a hook without asking who owns it. */ -}}
{{- with include "quipu.fullname" . | regexFind "-cluster-id$" -}}
{{- fail (printf "the name ends in %s, so the hooks of a release without that ending would overwrite its objects: set fullnameOverride, or choose another release name" .) -}}
{{- end -}}

{{- if not (or .Values.tls.source .Values.insecure) -}}
{{- fail "choose how the cluster is secured: --set tls.source=cert-manager if cert-manager is installed; --set tls.source=secret for certificates from `quipu cert` (see Security in the chart's README.md); or --set insecure=true, which lets any client that reaches a pod read and delete all data" -}}
{{- end -}}
{{- $modes := list (dig "tls" "client" "" .Values.config) (dig "tls" "peer" "" .Values.config) (dig "auth" "client" "" .Values.config) -}}
{{- $isOpen := or (has "accept" $modes) (has "off" $modes) -}}
{{- if and .Values.tls.source .Values.insecure (not $isOpen) -}}
{{- fail "insecure and tls.source contradict each other: set insecure=false to require TLS and logins, or config.tls.client=accept while you secure a running cluster" -}}
{{- end -}}
{{- if and $isOpen (not .Values.insecure) -}}
{{- fail "config: accept or off in tls.client, tls.peer or auth.client leaves the cluster open: set require, or keep insecure=true" -}}
{{- end -}}
{{- if and .Values.config.tls (not .Values.tls.source) -}}
{{- fail "config.tls has no effect without certificates: set tls.source" -}}
{{- end -}}
{{- if eq (include "quipu.nodeSecret" .) (include "quipu.adminSecret" .) -}}
{{- fail "tls.nodeSecret and tls.adminSecret need a Secret each: the certificate of the nodes is not that of the user admin" -}}
{{- end -}}
{{- if not (dig "auth" "admins" "admin" .Values.config | toJson | regexMatch "[\", ]admin[\", ]") -}}
{{- fail "config.auth.admins must include admin, as whom the hooks and the commands in the pods log in" -}}
{{- end -}}
{{- if eq $replicas 2 -}}
{{- fail "replicas: 2 nodes cannot tolerate a failure: use 1, or at least 3" -}}
{{- end -}}

{{- if gt (int .Values.updateStrategy.partition) $replicas -}}
{{- fail (printf "updateStrategy.partition: no pod would be updated: use at most %d, the highest ordinal" $replicas) -}}
{{- end -}}
{{- range $ordinal := untilStep 1 (int (add1 $replicas)) 1 -}}
{{- if and $.Values.rack.byOrdinal (not (hasKey $.Values.rack.byOrdinal (toString $ordinal))) -}}
{{- fail (printf "rack.byOrdinal: pod %d has no rack: list every pod" $ordinal) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.service.nodePort (eq .Values.service.type "ClusterIP") -}}
{{- fail "service.nodePort needs service.type NodePort or LoadBalancer" -}}
{{- end -}}
{{- range (.Values.topology).topics -}}
{{- if gt (int (default 0 .replication)) $replicas -}}
{{- fail (printf "topology.topics: topic %s needs %d replicas, but there are only %d nodes" .name (int .replication) $replicas) -}}
{{- end -}}
{{- end -}}
{{- if .Values.external.enabled -}}
{{- if lt (len .Values.external.addresses) $replicas -}}
{{- fail (printf "external.addresses: %d are given for %d replicas: one host:port each, in ordinal order" (len .Values.external.addresses) $replicas) -}}
{{- end -}}
{{- if and (eq .Values.external.type "NodePort") (lt (len .Values.external.nodePorts) $replicas) -}}
{{- fail (printf "external.nodePorts: %d are given for %d replicas: one each, in ordinal order" (len .Values.external.nodePorts) $replicas) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.networkPolicy.enabled .Values.external.enabled (not .Values.networkPolicy.clients) -}}
{{- fail "networkPolicy.clients: external.enabled is set, but the policy would block external clients: list the allowed sources, for example [{ipBlock: {cidr: 10.0.0.0/8}}]" -}}
{{- end -}}
{{- if .Values.kafka.external.enabled -}}
{{- if not .Values.kafka.enabled -}}
{{- fail "kafka.external.enabled needs kafka.enabled" -}}
{{- end -}}
{{- $addresses := include "quipu.kafkaExternals" . | fromJsonArray -}}
{{- range $addresses -}}
{{- if or (not (regexMatch "^[A-Za-z0-9.-]+:[1-9][0-9]{0,4}$" .)) (gt (splitList ":" . | last | int) 65535) -}}
{{- fail (printf "kafka.external.address: %q is not host:port: set an address such as kafka-{ordinal}.example.org:9092" .) -}}
{{- end -}}
{{- end -}}
{{- if ne (len (uniq $addresses)) $replicas -}}
{{- fail "kafka.external.address: each pod needs its own address: use {ordinal} in the host or the port" -}}
{{- end -}}
{{- if and (eq .Values.kafka.external.type "NodePort") (gt $replicas 1) (not (contains "{ordinal}" (splitList ":" .Values.kafka.external.address | last))) -}}
{{- fail "kafka.external.address: each pod needs its own node port: use {ordinal} in the port, as in events.example.org:3109{ordinal}" -}}
{{- end -}}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.clients) -}}
{{- fail "networkPolicy.clients: kafka.external.enabled is set, but the policy would block external clients: list the allowed sources, for example [{ipBlock: {cidr: 10.0.0.0/8}}]" -}}
{{- end -}}
{{- end -}}
{{- $issuer := dig "console" "oidc-issuer" "" .Values.config -}}
{{- $client := dig "console" "oidc-client-id" "" .Values.config -}}
{{- if and (or $issuer $client .Values.http.oidcSecret) (not (and $issuer $client (dig "http" "url" "" .Values.config))) -}}
{{- fail "the login with a provider needs config.console.oidc-issuer, config.console.oidc-client-id and config.http.url: set all three" -}}
{{- end -}}
{{- $archive := default dict .Values.archive -}}
{{- $archiveUrl := default "" $archive.url -}}
{{- if eq (eq $archiveUrl "/archive") (empty $archive.volumeClaim) -}}
{{- fail "archive.url: use s3://BUCKET/PREFIX without archive.volumeClaim, or /archive with it" -}}
{{- end -}}
{{- if and (or $archive.s3Secret $archive.caConfigMap) (not (hasPrefix "s3://" $archiveUrl)) -}}
{{- fail "archive.s3Secret and archive.caConfigMap have no effect without a bucket: set archive.url to s3://BUCKET/PREFIX" -}}
{{- end -}}
{{- if and (dig "audit" "archive" false .Values.config | toString | eq "true") (not $archiveUrl) -}}
{{- fail "config.audit.archive needs an archive: set archive.url" -}}
{{- end -}}
{{- $ports := include "quipu.ports" . | fromYaml | values -}}
{{- if ne (len (uniq $ports)) (len $ports) -}}
{{- fail "listeners: client, peer, metrics, http, the Kafka listeners and the schema registry need a port each" -}}
{{- end -}}
{{- $names := list "QUIPU_CONFIG" "QUIPU_NODE__ID" -}}
{{- range $variable := (first (include "quipu.pod" . | fromYaml).spec.containers).env -}}
{{- if and (has .name $names) (has $variable $.Values.extraEnv) -}}
{{- fail (printf "extraEnv: %s is set by the chart" .name) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- range $label, $_ := merge dict .Values.commonLabels .Values.podTemplate.labels -}}
{{- if or (hasKey (include "quipu.selector" $ | fromYaml) $label) (has $label (list "quipu/anti-affinity" "quipu/cluster" "helm.sh/chart")) -}}
{{- fail (printf "commonLabels, podTemplate.labels: %s is set by the chart" $label) -}}
{{- end -}}
{{- end -}}
{{- $volumes := include "quipu.volumes" . | fromYaml | keys -}}
{{- range (include "quipu.pod" . | fromYaml).spec.volumes -}}
{{- if has .name $volumes }}{{ fail (printf "extraVolumes: the name %s is in use" .name) }}{{ end -}}
{{- $volumes = append $volumes .name -}}
{{- end -}}
{{- range include "quipu.components" . | fromJsonArray }}{{ include "quipu.checkConfined" (list $ .) }}{{ end -}}
{{- if (.Values.storage.journal).size }}{{ include "quipu.checkJournalSize" . }}{{ end -}}
{{- end -}}
