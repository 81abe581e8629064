{{- if .Values.hook.enabled }}
{{- $name := include "etcdd.name" . }}
{{- $voters := include "etcdd.voters" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := printf "%s of %v" $voters .Values.replicas }}
{{- /* `helm template` sees no StatefulSet, and must assume that the size changes. */}}
{{- $isResized := ne $size (dig "metadata" "annotations" "etcdd/size" "" $live) }}

{{- /* A rollback runs the stored hook of its target, which cannot know the state at that time. */}}
{{- $events := list "pre-rollback" }}
{{- /* The job needs a quorum. An upgrade that repairs a cluster must not wait for one. */}}
{{- if or $isResized (dig "status" "readyReplicas" 0 $live) }}
  {{- $events = append $events "pre-upgrade" }}
{{- end }}
{{- /* A new cluster begins with its founders as voters. */}}
{{- if ne (int $voters) (int .Values.founders) }}
  {{- $events = append $events "post-install" }}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members
  {{- include "etcdd.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ join "," $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: {{ int .Values.hook.timeoutSeconds }}
  template:
    metadata:
      labels:
        {{- include "etcdd.release" . | nindent 8 }}
        app.kubernetes.io/component: hook
    spec:
      {{- include "etcdd.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: etcdctl
          {{- include "etcdd.container" . | nindent 10 }}
          command:
            - etcdctl
            - autopilot
            - set
            - --voters={{ $voters }}
            - --members={{ range until (int .Values.replicas) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}{{ end }}
            - --wait={{ int .Values.hook.timeoutSeconds }}s
            - --endpoints={{ include "etcdd.endpoint" . }}
            {{- if .Values.tls.serverSecret }}
            - --cacert=/etc/etcdd/client/ca.crt
            - --cert=/etc/etcdd/client/tls.crt
            - --key=/etc/etcdd/client/tls.key
            {{- end }}
          env: {{ toJson .Values.hook.env }}
          resources: {{ toJson .Values.hook.resources }}
      {{- if .Values.tls.serverSecret }}
          volumeMounts:
            - { name: client, mountPath: /etc/etcdd/client, readOnly: true }
      volumes:
        - { name: client, secret: { secretName: {{ quote .Values.tls.clientSecret }} } }
      {{- end }}
{{- end }}
