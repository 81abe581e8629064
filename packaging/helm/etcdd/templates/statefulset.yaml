{{- $name := include "etcdd.name" . }}
{{- $template := include "etcdd.member" . | fromYaml }}
{{- with $template.Error }}
  {{- fail (print "the values make the pod template invalid: " .) }}
{{- end }}
{{- $hash := dict "metadata" (dict "annotations" (dict "etcdd/template" (include "etcdd.memberHash" .))) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "etcdd.metadata" . | nindent 2 }}
  annotations:
    etcdd/chart: {{ quote .Template.BasePath }}
    etcdd/founders: {{ include "etcdd.founders" . }}
    etcdd/size: {{ include "etcdd.voters" . }} of {{ .Values.replicas }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  # No pod is ready before a quorum runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "etcdd.selector" . | nindent 6 }}
  template:
    {{- mergeOverwrite $template $hash | toYaml | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ include "etcdd.volumeSize" . | quote }} }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "etcdd.selector" . | nindent 6 }}
