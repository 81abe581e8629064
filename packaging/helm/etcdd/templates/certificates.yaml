{{- $tls := include "etcdd.tls" . | fromJson }}
{{- if $tls.managed }}
{{- $name := include "etcdd.name" . }}
{{- $domain := include "etcdd.domain" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $key := dict "algorithm" "ECDSA" "size" 256 }}
{{- if not $tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 438000h
  # With a new key, members and clients would stop trusting each other as their certificates renew.
  privateKey: {{ merge (dict "rotationPolicy" "Never") $key | toJson }}
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-ca
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  ca: { secretName: {{ $name }}-ca }
{{- end }}
{{- range $use := $tls.managed }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $use }}
  {{- include "etcdd.metadata" $ | nindent 2 }}
spec:
  secretName: {{ get $tls (print $use "Secret") }}
  issuerRef: {{ $tls.certManager.issuerRef | default (dict "name" (print $name "-ca")) | toJson }}
  privateKey: {{ toJson $key }}
  {{- if eq $use "client" }}
  commonName: root
  usages: [digital signature, client auth]
  {{- else if eq $use "peer" }}
  dnsNames: {{ list $domain (print "*." $domain) | toJson }}
  usages: [digital signature, server auth, client auth]
  {{- else }}
  {{- $names := list $name $service (print $service ".svc") (print $service ".svc." $.Values.clusterDomain) (print "*." $domain) "localhost" }}
  dnsNames: {{ concat $names ($tls.certManager.dnsNames | default list) | toJson }}
  usages: [digital signature, server auth]
  {{- end }}
{{- end }}
{{- end }}
