{{/* Checks that the schema cannot express. The StatefulSet includes them, so they always run. */}}
{{- define "quipu.checks" -}}
{{- $root := . -}}
{{- $replicas := int .Values.replicas -}}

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
{{- if eq $replicas 2 -}}
{{- fail "replicas: 2 nodes cannot tolerate a failure: use 1, or at least 3" -}}
{{- end -}}

{{/* Retain passes, because `helm upgrade --reuse-values` carries over the defaults of an earlier chart. */}}
{{- range $when, $policy := .Values.storage.retention -}}
{{- if ne (toString $policy) "Retain" -}}
{{- fail (printf "storage.retention.%s: the chart never deletes volumes, because Kubernetes would also delete them when you stop the cluster, roll back or reinstall: remove the value (with --reuse-values, set it to Retain), and use kubectl delete pvc after a node is decommissioned" $when) -}}
{{- end -}}
{{- end -}}

{{/* Node IDs are unique and are never reused. */}}
{{- $removed := list -}}
{{- range .Values.removedNodes }}{{ $removed = append $removed (int64 .) }}{{ end -}}
{{- $owners := dict -}}
{{- range $ordinal := untilStep 1 (int (add1 $replicas)) 1 -}}
{{- $id := include "quipu.nodeId" (list $root $ordinal) -}}
{{- with get $owners $id -}}
{{- fail (printf "nodeIds: pods %s and %d would both be node %s: give one of them an id that has never been used" . $ordinal $id) -}}
{{- end -}}
{{- $_ := set $owners $id (toString $ordinal) -}}
{{- if has (int64 $id) $removed -}}
{{- fail (printf "pod %d would be node %s, which is in removedNodes: ids are never reused. Delete the old volume (kubectl delete pvc data-%s) and give the pod another id: nodeIds: {\"%d\": %d}" $ordinal $id (include "quipu.podName" (list $root $ordinal)) $ordinal (add 100 $id)) -}}
{{- end -}}
{{- end -}}
{{- range $ordinal, $id := .Values.nodeIds -}}
{{- if gt (int $ordinal) 1000000 -}}
{{- fail (printf "nodeIds: there is no pod %s" $ordinal) -}}
{{- end -}}
{{- end -}}

{{/* A pod can be removed only after its node has been removed. */}}
{{- range $ordinal := include "quipu.goingOrdinals" . | fromJsonArray -}}
{{- $id := include "quipu.nodeId" (list $root $ordinal) -}}
{{- if not (has (int64 $id) $removed) -}}
{{- if ne $root.Values.scaleDown.mode "decommission" -}}
{{- $pod := include "quipu.podName" (list $root 1) -}}
{{- fail (printf "replicas: %s would be stopped, and node %s holds data. First: kubectl exec -n %s %s -- quipu node decommission %s --yes. When it reports that the node is removed, repeat the upgrade with %s in removedNodes. (Or let a hook do it: scaleDown.mode=decommission.)" (include "quipu.podName" (list $root $ordinal)) $id $root.Release.Namespace $pod $id $id) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- range .Values.topology.topics -}}
{{- if gt (int (default 0 .replication)) $replicas -}}
{{- fail (printf "topology.topics: topic %s needs %d replicas, but there are only %d nodes" .name (int .replication) $replicas) -}}
{{- end -}}
{{- end -}}
{{- if .Values.external.enabled -}}
{{- if ne (len .Values.external.addresses) $replicas -}}
{{- fail (printf "external.addresses: %d are given for %d replicas: one host:port each, in ordinal order" (len .Values.external.addresses) $replicas) -}}
{{- end -}}
{{- if and (eq .Values.external.type "NodePort") (ne (len .Values.external.nodePorts) $replicas) -}}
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
{{- $ports := list .Values.listeners.client.port .Values.listeners.peer.port .Values.listeners.metrics.port -}}
{{- if .Values.kafka.enabled }}{{ $ports = append $ports .Values.kafka.port }}{{ end -}}
{{- if .Values.kafka.external.enabled }}{{ $ports = append $ports .Values.kafka.external.containerPort }}{{ end -}}
{{- if .Values.http.enabled }}{{ $ports = append $ports .Values.http.port }}{{ end -}}
{{- if .Values.schemaRegistry.enabled }}{{ $ports = append $ports .Values.schemaRegistry.port }}{{ end -}}
{{- /* Through JSON, because a number from --set differs in type from the same number in a file. */ -}}
{{- if ne (len (toJson $ports | fromJsonArray | uniq)) (len $ports) -}}
{{- fail "listeners: client, peer, metrics, http, the Kafka listeners and the schema registry need a port each" -}}
{{- end -}}
{{- if and .Values.drain.enabled (le (int .Values.terminationGracePeriodSeconds) (int .Values.drain.timeoutSeconds)) -}}
{{- fail "terminationGracePeriodSeconds must be more than drain.timeoutSeconds: the node stops after it was drained" -}}
{{- end -}}
{{- range .Values.extraEnv -}}
{{- if has .name (list "POD_NAME" "QUIPU_CONFIG" "QUIPU_SERVERS" "QUIPU_TLS_CA" "QUIPU_TLS_CERT" "QUIPU_TLS_KEY" "QUIPU_NODE__ID" "QUIPU_NODE__DATA_DIR" "QUIPU_CLUSTER__BOOTSTRAP") -}}
{{- fail (printf "extraEnv: %s is set by the chart" .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The current number of pods: from the values, else from the cluster, else empty (unknown). */}}
{{- define "quipu.livePods" -}}
{{- if not (kindIs "invalid" .Values.scaleDown.from) -}}
{{- int .Values.scaleDown.from -}}
{{- else -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quipu.fullname" .) -}}
{{- with $live -}}{{- int .spec.replicas -}}{{- end -}}
{{- end -}}
{{- end -}}

{{/* Ordinals of pods that would be removed, the highest first, as JSON. */}}
{{- define "quipu.goingOrdinals" -}}
{{- $going := list -}}
{{- with include "quipu.livePods" . -}}
{{- range $ordinal := untilStep (int .) (int $.Values.replicas) -1 }}{{ $going = append $going $ordinal }}{{ end -}}
{{- end -}}
{{- toJson $going -}}
{{- end -}}

{{/* Ids of nodes that the hook is to decommission, the highest ordinal first, as JSON. */}}
{{- define "quipu.toDecommission" -}}
{{- $root := . -}}
{{- $removed := list -}}
{{- range .Values.removedNodes }}{{ $removed = append $removed (int64 .) }}{{ end -}}
{{- $ids := list -}}
{{- if eq .Values.scaleDown.mode "decommission" -}}
{{- range $ordinal := include "quipu.goingOrdinals" . | fromJsonArray -}}
{{- $id := include "quipu.nodeId" (list $root $ordinal) | int64 -}}
{{- if not (has $id $removed) }}{{ $ids = append $ids $id }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toJson $ids -}}
{{- end -}}
