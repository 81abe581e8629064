{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "etcdd.name" . }}
  {{- include "etcdd.metadata" . | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "etcdd.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # etcd's alerts select jobs whose name contains "etcd", and take all targets that differ only
      # in `instance` as one cluster.
      relabelings:
        - { action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
        - { action: labeldrop, regex: pod }
        {{- $job := printf "%s/%s" .Release.Namespace (include "etcdd.name" .) }}
        {{- if not (contains "etcd" $job) }}
        - { action: replace, replacement: {{ $job }}-etcdd, targetLabel: job }
        {{- end }}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "etcdd.name" . }}
  {{- include "etcdd.metadata" . | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
