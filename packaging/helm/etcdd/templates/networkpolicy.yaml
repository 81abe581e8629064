{{- if (.Values.networkPolicy).enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "etcdd.name" . }}
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "etcdd.selector" . | fromYaml | toJson }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 2380 }]
      from:
        - podSelector: { matchLabels: {{ include "etcdd.selector" . | fromYaml | toJson }} }
    - ports: [{ port: 2379 }]
      from:
        - podSelector: { matchLabels: {{ include "etcdd.release" . | fromYaml | toJson }} }
        - podSelector: { matchLabels: { {{ include "etcdd.name" . }}-client: "true" } }
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- /* An empty list would allow all sources. */}}
    {{- with .Values.networkPolicy.metrics }}
    - ports: [{ port: 2381 }]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
