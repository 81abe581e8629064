{{- if .Values.hook.enabled }}
{{- $name := include "etcdd.name" . }}
{{- $voters := include "etcdd.voters" . }}
{{- $set := list . "autopilot" "set" }}

{{- $restores := and .Values.backup.restore (include "etcdd.seesCluster" .) }}
{{- if and .Release.IsInstall (or $restores (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name))) }}
{{- /* Old data names the pods that were wanted then. A hook would run too late for `--wait`. */}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-adopt
  {{- include "etcdd.metadata" . | nindent 2 }}
spec:
  {{- include "etcdd.job" $set | nindent 2 }}
{{- else if .Release.IsInstall }}
{{- /* A new cluster begins with its founders as voters, so Helm need not always wait for this job.
GitOps tools may have missed old data above. Only they run the upgrade hooks of an installation. */}}
{{- $event := ternary "post-upgrade" "post-install" (eq (int $voters) (int .Values.founders)) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "etcdd.hook" (list . "voters" $event 0) | nindent 2 }}
spec:
  {{- include "etcdd.job" $set | nindent 2 }}
{{- end }}

{{- if include "etcdd.guardsQuorum" . }}
{{- $access := include "etcdd.hook" (list . "hook" "pre-upgrade,pre-rollback,post-upgrade,post-rollback" -1) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $access | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $access | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $name }}]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [{{ range until (int .Values.replicas) }}{{ if . }}, {{ end }}{{ $name }}-{{ . }}{{ end }}]
    verbs: [get, delete]
  - apiGroups: [batch]
    resources: [jobs]
    resourceNames: [{{ $name }}-members, {{ $name }}-resume]
    verbs: [get]
  {{- include "etcdd.serviceRule" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $access | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hook }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-hook, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "etcdd.hook" (list . "members" "pre-upgrade,pre-rollback" 0) | nindent 2 }}
    {{- /* An annotation, because `kubectl apply` cannot change the spec of a Job. */}}
    etcdd/template: {{ include "etcdd.memberHash" . | quote }}
spec:
  {{- include "etcdd.job" (list . "kubernetes" "pause") | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "etcdd.hook" (list . "resume" "post-upgrade,post-rollback" 0) | nindent 2 }}
spec:
  {{- include "etcdd.job" (list . "kubernetes" "resume") | nindent 2 }}
{{- else }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* `helm template` sees no StatefulSet, and must assume that the size changes. */}}
{{- $isResized := ne (printf "%s of %v" $voters .Values.replicas) (dig "metadata" "annotations" "etcdd/size" "" $live) }}
{{- /* A rollback runs the stored hook of its target, which cannot know the state at that time. */}}
{{- $events := "pre-rollback" }}
{{- /* The job needs a quorum. An upgrade that repairs a cluster must not wait for one. */}}
{{- if or $isResized (dig "status" "readyReplicas" 0 $live) }}
  {{- $events = "pre-rollback,pre-upgrade" }}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "etcdd.hook" (list . "members" $events 0) | nindent 2 }}
spec:
  {{- include "etcdd.job" (list . "kubernetes" "resize") | nindent 2 }}
{{- end }}
{{- end }}
