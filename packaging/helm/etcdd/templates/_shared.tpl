{{/*
`helm upgrade --reuse-values` ignores the defaults of a newer chart. So the templates read each value
that release 0.1.3 lacks with a default of their own.
*/}}

{{- define "etcdd.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if .Values.nameOverride -}}
{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- else -}}
{{ .Release.Name }}{{ if not (contains "etcd" .Release.Name) }}-etcdd{{ end }}
{{- end }}
{{- end }}

{{/* The effective values below `tls`, as JSON. cert-manager provides the Secrets that are not named. */}}
{{- define "etcdd.tls" -}}
{{- $tls := deepCopy .Values.tls }}
{{- $_ := set $tls "clientCertAuth" (dig "clientCertAuth" true $tls) }}
{{- $_ := set $tls "managed" list }}
{{- if dig "certManager" "enabled" false $tls }}
  {{- range $use, $isWanted := dict "client" $tls.clientCertAuth "peer" (dig "certManager" "peers" true $tls) "server" true }}
    {{- if and $isWanted (not (get $tls (print $use "Secret"))) }}
      {{- $_ := set $tls (print $use "Secret") (printf "%s-%s-tls" (include "etcdd.name" $) $use) }}
      {{- $_ := set $tls "managed" (append $tls.managed $use) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $tls }}
{{- end }}

{{/* The volume with the root password, if there is one. */}}
{{- define "etcdd.passwordVolume" -}}
{{- with (.Values.auth).rootPasswordSecret -}}
- name: root
  secret:
    secretName: {{ quote . }}
    items: [{ key: {{ $.Values.auth.rootPasswordKey | default "password" | quote }}, path: password }]
{{- end }}
{{- end }}

{{/* The volume with the CAs that members trust, if a value names them. */}}
{{- define "etcdd.trustVolume" -}}
{{- $bundle := .Values.tls.trustBundle | default dict }}
{{- $items := list (dict "key" ($bundle.key | default "ca.crt") "path" "ca.crt") | toJson }}
{{- if $bundle.configMap -}}
- { name: trust, configMap: { name: {{ quote $bundle.configMap }}, items: {{ $items }} } }
{{- end }}
{{- end }}

{{/*
The ways in which strangers can get access, as a JSON list: `clients` and `peers` need no credentials,
or the members may trust the whole root above an intermediate `issuer`.
*/}}
{{- define "etcdd.openings" -}}
{{- $tls := include "etcdd.tls" . | fromJson }}
{{- $hasClientCertificates := and $tls.serverSecret $tls.clientCertAuth }}
{{- $openings := list }}
{{- if not (or $hasClientCertificates (.Values.auth).rootPasswordSecret) }}
  {{- $openings = append $openings "clients" }}
{{- end }}
{{- if not $tls.peerSecret }}
  {{- $openings = append $openings "peers" }}
{{- end }}
{{- $trustsIssuer := or (has "peer" $tls.managed) (and (has "server" $tls.managed) $hasClientCertificates) }}
{{- if and $trustsIssuer $tls.certManager.issuerRef (not $tls.certManager.issuerIsRoot) (not (include "etcdd.trustVolume" .)) }}
  {{- $openings = append $openings "issuer" }}
{{- end }}
{{- toJson $openings }}
{{- end }}

{{/* Not empty if Helm sees the cluster. `helm template` and Argo CD do not, and always claim to install. */}}
{{- define "etcdd.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* Kubernetes rejects another size for an existing StatefulSet, and releases up to 0.1.5 had 8Gi. */}}
{{- define "etcdd.volumeSize" -}}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "etcdd.name" .) }}
{{- if .Values.storage.size -}}
{{ .Values.storage.size }}
{{- else if $live -}}
{{ (first $live.spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- else if include "etcdd.seesCluster" . -}}
{{- /* The sizing rule, and 1Gi for the file system. */}}
{{- $quota := get (.Values.flags | default dict) "quota-backend-bytes" | int64 | max 2147483648 -}}
{{ add 2 (ceil (divf $quota 268435456)) }}Gi
{{- else -}}
8Gi
{{- end }}
{{- end }}

{{/* The name that stands for all pods, and the domain of their own names. */}}
{{- define "etcdd.domain" -}}
{{ include "etcdd.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The scheme of a port, from the name of its Secret. */}}
{{- define "etcdd.scheme" -}}
http{{ if . }}s{{ end }}
{{- end }}

{{- define "etcdd.endpoint" -}}
{{ include "etcdd.scheme" (include "etcdd.tls" . | fromJson).serverSecret }}://{{ include "etcdd.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
{{- end }}

{{- define "etcdd.founders" -}}
{{- range until (int .Values.founders) -}}
{{ if . }},{{ end }}{{ include "etcdd.scheme" (include "etcdd.tls" $ | fromJson).peerSecret }}://{{ include "etcdd.name" $ }}-{{ . }}.{{ include "etcdd.domain" $ }}:2380
{{- end }}
{{- end }}

{{- define "etcdd.voters" -}}
{{- $odd := sub .Values.replicas (mod (add1 .Values.replicas) 2) -}}
{{ int .Values.voters | default (min $odd 5) }}
{{- end }}

{{- define "etcdd.release" -}}
app.kubernetes.io/name: {{ coalesce .Values.fullnameOverride .Values.nameOverride "etcdd" | quote }}
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Selects the members, and not the hook's pod. */}}
{{- define "etcdd.selector" -}}
{{ include "etcdd.release" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* It ends with the labels, so that an object can add some. */}}
{{- define "etcdd.metadata" -}}
namespace: {{ quote .Release.Namespace }}
labels:
  {{- include "etcdd.release" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "etcdd.pod" -}}
{{- $context := .Values.podSecurityContext | default dict -}}
securityContext: {{ toJson (ternary (omit $context "fsGroup" "runAsGroup" "runAsUser") $context (eq true .Values.arbitraryUid)) }}
{{- range $key, $value := pick .Values "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "etcdd.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}
