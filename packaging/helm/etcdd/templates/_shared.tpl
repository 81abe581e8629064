{{- define "etcdd.name" -}}
{{ .Release.Name }}{{ if not (contains "etcd" .Release.Name) }}-etcdd{{ end }}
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
{{ include "etcdd.scheme" .Values.tls.serverSecret }}://{{ include "etcdd.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:2379
{{- end }}

{{- define "etcdd.founders" -}}
{{- range until (int .Values.founders) -}}
{{ if . }},{{ end }}{{ include "etcdd.scheme" $.Values.tls.peerSecret }}://{{ include "etcdd.name" $ }}-{{ . }}.{{ include "etcdd.domain" $ }}:2380
{{- end }}
{{- end }}

{{- define "etcdd.voters" -}}
{{- $odd := sub .Values.replicas (mod (add1 .Values.replicas) 2) -}}
{{ int .Values.voters | default (min $odd 5) }}
{{- end }}

{{- define "etcdd.release" -}}
app.kubernetes.io/name: etcdd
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
automountServiceAccountToken: false
{{- /* A Service named etcd would add variables that look like flags. */}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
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
