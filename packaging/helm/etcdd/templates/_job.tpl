{{/* The spec of a job that runs etcdctl. It takes the chart's context, and the words of the command. */}}
{{- define "etcdd.job" -}}
{{- $command := rest . }}
{{- /* The job `install` runs `resume` without a deadline, and finds no update to resume. */}}
{{- $isInstall := eq (last $command) "install" }}
{{- if $isInstall }}
  {{- $command = list "kubernetes" "resume" }}
{{- end }}
{{- $usesApi := has (last $command) (list "pause" "resume") }}
{{- /* Argo CD runs the first hook before an installation too, when no Secret exists yet. */}}
{{- $isFirst := has (last $command) (list "pause" "resize") }}
{{- with first . }}
{{- $name := include "etcdd.name" . }}
{{- $tls := include "etcdd.tls" . | fromJson }}
{{- $password := include "etcdd.passwordVolume" . }}
{{- if and $password $isFirst }}
  {{- $password = print $password "\n    optional: true" }}
{{- end }}
{{- $hasCertificate := and $tls.serverSecret $tls.clientCertAuth }}
{{- $env := .Values.hook.env | default list | deepCopy }}
{{- range $env }}
  {{- range $source := values (pick (.valueFrom | default dict) "configMapKeyRef" "secretKeyRef") }}
    {{- $_ := set $source "optional" (or $isFirst (eq true $source.optional)) }}
  {{- end }}
{{- end }}
{{- $logsIn := and $password (not $hasCertificate) (not (contains "ETCDCTL_USER" (toJson $env))) }}
{{- if $logsIn }}
  {{- $env = append $env (dict "name" "ETCDCTL_USER" "value" "root") }}
  {{- $env = append $env (dict "name" "ETCDD_PASSWORD_FILE" "value" "/etc/etcdd/root/password") }}
{{- end }}
{{- if eq (last $command) "pause" }}
  {{- /* A variable, because an image of release 0.1.5 would reject a flag. */}}
  {{- $env = append $env (dict "name" "ETCDD_FOUNDERS" "value" (include "etcdd.founders" .)) }}
{{- else if eq (last $command) "resume" }}
  {{- $env = append $env (dict "name" "ETCDD_PEER_SERVICE" "value" (print $name "-peers")) }}
{{- end }}
{{- if not $isInstall -}}
activeDeadlineSeconds: {{ int .Values.hook.timeoutSeconds }}
{{ end -}}
template:
  metadata:
    labels:
      {{- include "etcdd.release" . | nindent 6 }}
      app.kubernetes.io/component: hook
  spec:
    automountServiceAccountToken: {{ $usesApi }}
    {{- if $usesApi }}
    serviceAccountName: {{ $name }}-{{ ternary "install" "hook" $isInstall }}
    {{- end }}
    {{- /* `resize` learns from the variables of the Service whether the release exists. */}}
    enableServiceLinks: {{ eq (last $command) "resize" }}
    {{- include "etcdd.pod" . | nindent 4 }}
    restartPolicy: Never
    terminationGracePeriodSeconds: 1
    containers:
      - name: etcdctl
        {{- include "etcdd.container" . | nindent 8 }}
        command:
          - etcdctl
          {{- toYaml $command | nindent 10 }}
          {{- if $usesApi }}
          - --statefulset={{ $name }}
          - --run={{ ternary "install" .Release.Revision $isInstall }}
          {{- end }}
          {{- if eq (last $command) "resize" }}
          - --service={{ $name }}
          {{- end }}
          - --voters={{ include "etcdd.voters" . }}
          - --members={{ range until (int .Values.replicas) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}{{ end }}
          {{- /* The deadline deletes a running pod with its log, so an attempt must fail before. */}}
          - --wait={{ if $isInstall }}720h{{ else }}{{ div (add1 .Values.hook.timeoutSeconds) 2 }}s{{ end }}
          - --endpoints={{ include "etcdd.endpoint" . }}
          {{- if $tls.serverSecret }}
          - --cacert=/etc/etcdd/client/ca.crt
          {{- end }}
          {{- if $hasCertificate }}
          - --cert=/etc/etcdd/client/tls.crt
          - --key=/etc/etcdd/client/tls.key
          {{- end }}
        env: {{ toJson $env }}
        resources: {{ toJson .Values.hook.resources }}
    {{- if or $tls.serverSecret $logsIn }}
        volumeMounts:
          {{- if $tls.serverSecret }}
          - { name: client, mountPath: /etc/etcdd/client, readOnly: true }
          {{- end }}
          {{- if $logsIn }}
          - { name: root, mountPath: /etc/etcdd/root, readOnly: true }
          {{- end }}
    volumes:
      {{- if $hasCertificate }}
      - { name: client, secret: { secretName: {{ quote $tls.clientSecret }}, optional: {{ $isFirst }} } }
      {{- else if $tls.serverSecret }}
      - { name: client, secret: { secretName: {{ quote $tls.serverSecret }}, optional: {{ $isFirst }}, items: [{ key: ca.crt, path: ca.crt }] } }
      {{- end }}
      {{- if $logsIn }}
      {{- $password | nindent 6 }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}

{{/* The metadata of a hook. It takes the chart's context, the end of the name, the events and the weight. */}}
{{- define "etcdd.hook" -}}
name: {{ include "etcdd.name" (first .) }}-{{ index . 1 }}
{{ include "etcdd.metadata" (first .) }}
annotations:
  helm.sh/hook: {{ index . 2 }}
  helm.sh/hook-weight: {{ index . 3 | quote }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{/* The rule that lets `resume` mark the headless Service. */}}
{{- define "etcdd.serviceRule" -}}
- apiGroups: [""]
  resources: [services]
  resourceNames: [{{ include "etcdd.name" . }}-peers]
  verbs: [get, patch]
{{- end }}

{{/* Not empty if the hooks guard the quorum. */}}
{{- define "etcdd.guardsQuorum" -}}
{{- if and .Values.hook.enabled (dig "guardQuorum" true .Values.hook) }}true{{ end }}
{{- end }}
