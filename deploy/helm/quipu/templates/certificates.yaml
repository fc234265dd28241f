{{- if eq .Values.tls.source "cert-manager" }}
{{- $name := include "quipu.fullname" . }}
{{- if not .Values.tls.certManager.issuerRef }}
{{ include "quipu.certManagerObject" (list . "Issuer" "self-signed") }}
spec:
  selfSigned: {}
---
{{ include "quipu.certManagerObject" (list . "Certificate" "ca") }}
spec:
  isCA: true
  commonName: {{ $name }} CA
  secretName: {{ $name }}-ca
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
    # With a new key, renewed and older certificates would not trust each other.
    rotationPolicy: Never
  issuerRef:
    kind: Issuer
    name: {{ $name }}-self-signed
---
{{ include "quipu.certManagerObject" (list . "Issuer" "ca") }}
spec:
  ca:
    secretName: {{ $name }}-ca
---
{{- end }}
{{- $names := list }}
{{- $addresses := list }}
{{- range include "quipu.hosts" . | fromJsonArray }}
{{- if regexMatch "^[0-9.]+$|:" . }}
{{- $addresses = append $addresses . }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
# All pods share this certificate, because a StatefulSet mounts the same Secret into each of them.
{{ include "quipu.certManagerObject" (list . "Certificate" "nodes") }}
spec:
  secretName: {{ include "quipu.nodeSecret" . }}
  commonName: {{ $name }}
  uris:
    - {{ include "quipu.trustDomain" . }}/node
  dnsNames:
    {{- toYaml $names | nindent 4 }}
  {{- with $addresses }}
  ipAddresses:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  # A node is also a client of the other nodes.
  usages: [digital signature, server auth, client auth]
  {{- include "quipu.issued" . | nindent 2 }}
---
{{ include "quipu.certManagerObject" (list . "Certificate" "admin") }}
spec:
  secretName: {{ include "quipu.adminSecret" . }}
  commonName: admin
  uris:
    - {{ include "quipu.trustDomain" . }}/user/admin
  usages: [digital signature, client auth]
  {{- include "quipu.issued" . | nindent 2 }}
{{- end }}
