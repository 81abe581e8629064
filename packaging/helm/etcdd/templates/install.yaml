{{- /*
This job marks the headless Service when the first pod is ready, so that the members can tell lost volumes
from a first start. It is no hook, because Helm would wait for one. GitOps tools run `resume` as a hook.
*/}}
{{- if and .Release.IsInstall (include "etcdd.guardsQuorum" .) (include "etcdd.seesCluster" .) }}
{{- $name := include "etcdd.name" . }}
{{- $metadata := printf "name: %s-install\n%s" $name (include "etcdd.metadata" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get]
  {{- include "etcdd.serviceRule" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-install }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-install, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- $metadata | nindent 2 }}
spec:
  {{- include "etcdd.job" (list . "install") | nindent 2 }}
{{- end }}
