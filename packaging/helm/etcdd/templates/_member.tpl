{{/* The template of the members' pods. It does not depend on the number of replicas, so scaling restarts no pod. */}}
{{- define "etcdd.member" -}}
{{- $name := include "etcdd.name" . }}
{{- $tls := include "etcdd.tls" . | fromJson }}
{{- $backup := .Values.backup }}
{{- $password := include "etcdd.passwordVolume" . }}
{{- $trust := include "etcdd.trustVolume" . }}
{{- $env := .Values.env | default list }}
{{- if and (or $backup.bucket $backup.claim) (dig "spill" true $backup) (not (get (.Values.flags | default dict) "backup-spill-dir")) }}
  {{- $env = prepend $env (dict "name" "ETCD_BACKUP_SPILL_DIR" "value" "/tmp") }}
{{- end }}
{{- $identity := and $backup.restore $backup.identitySecret }}
{{- $secrets := dict "peer" $tls.peerSecret "server" $tls.serverSecret "age" $identity -}}
metadata:
  labels: {{ merge (include "etcdd.selector" . | fromYaml) .Values.podLabels | toJson }}
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  automountServiceAccountToken: false
  {{- /* A Service named etcd would add variables that look like flags. */}}
  enableServiceLinks: false
  {{- include "etcdd.pod" . | nindent 2 }}
  {{- range $key, $value := pick .Values "affinity" "serviceAccountName" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  topologySpreadConstraints:
    {{- range $key, $rule := dict "kubernetes.io/hostname" .Values.spread.nodes "topology.kubernetes.io/zone" .Values.spread.zones }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ $rule }}
      nodeTaintsPolicy: Honor
      labelSelector:
        matchLabels:
          {{- include "etcdd.selector" $ | nindent 10 }}
    {{- end }}
  containers:
    - name: etcdd
      {{- include "etcdd.container" . | nindent 6 }}
      command:
        - etcdd
        - --autopilot
        - --autopilot-founders={{ include "etcdd.founders" . }}
        - --autopilot-peers={{ include "etcdd.scheme" $tls.peerSecret }}://{{ include "etcdd.domain" . }}:2380
        - --initial-cluster-token={{ $name }}.{{ .Release.Namespace }}
        - --data-dir=/var/lib/etcd/data
        - --listen-client-urls={{ include "etcdd.scheme" $tls.serverSecret }}://0.0.0.0:2379
        - --listen-peer-urls={{ include "etcdd.scheme" $tls.peerSecret }}://0.0.0.0:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        {{- if $tls.serverSecret }}
        - --cert-file=/etc/etcdd/server/tls.crt
        - --key-file=/etc/etcdd/server/tls.key
        {{- if $tls.clientCertAuth }}
        - --trusted-ca-file=/etc/etcdd/{{ if $trust }}trust{{ else }}server{{ end }}/ca.crt
        - --client-cert-auth
        {{- end }}
        {{- end }}
        {{- if $password }}
        - --root-password-file=/etc/etcdd/root/password
        {{- end }}
        {{- if $tls.peerSecret }}
        - --peer-cert-file=/etc/etcdd/peer/tls.crt
        - --peer-key-file=/etc/etcdd/peer/tls.key
        - --peer-trusted-ca-file=/etc/etcdd/{{ if $trust }}trust{{ else }}peer{{ end }}/ca.crt
        - --peer-client-cert-auth
        # DNS learns a new pod's address late, so the name in the certificate identifies a peer.
        - --peer-skip-client-san-verification
        - --peer-cert-allowed-hostname={{ include "etcdd.domain" . }}
        {{- end }}
        {{- if or $backup.bucket $backup.claim }}
        - {{ print "--backup-target=" ($backup.bucket | default "/var/backups") | quote }}
        - --backup-interval={{ $backup.interval }}
        - --backup-keep-for={{ $backup.keepFor }}
        {{- end }}
        {{- with $backup.encryptTo }}
        - --backup-encrypt-to={{ join "," . }}
        {{- end }}
        {{- with .Values.recoverFrom }}
        {{- /* A rollback repeats the ID, and so forces nothing. `helm template` has no revisions. */}}
        {{- $uid := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name | dig "metadata" "uid" "" }}
        - --force-new-cluster-on={{ . }}{{ if $uid }}@{{ trunc 8 $uid }}-{{ $.Release.Revision }}{{ end }}
        {{- end }}
        {{- if $backup.restore }}
        - --autopilot-restore
        {{- end }}
        {{- if $identity }}
        - --backup-identity-file=/etc/etcdd/age/identity
        {{- end }}
        {{- range $flag, $value := .Values.flags }}
        - {{ printf "--%s=%v" $flag $value | quote }}
        {{- end }}
      {{- range $key, $value := set (pick .Values "envFrom" "resources") "env" $env }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      ports:
        - { name: client, containerPort: 2379 }
        - { name: peer, containerPort: 2380 }
        - { name: metrics, containerPort: 2381 }
      # /livez needs no quorum, so a member that waits for its peers is not restarted.
      startupProbe:
        httpGet: { path: /livez, port: metrics }
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 900
      livenessProbe:
        httpGet: { path: /livez, port: metrics }
        timeoutSeconds: 10
        failureThreshold: 8
      readinessProbe:
        httpGet: { path: /readyz, port: metrics }
        periodSeconds: 2
        timeoutSeconds: 5
      volumeMounts:
        - { name: data, mountPath: /var/lib/etcd }
        - { name: tmp, mountPath: /tmp }
        {{- if $password }}
        - { name: root, mountPath: /etc/etcdd/root, readOnly: true }
        {{- end }}
        {{- if $trust }}
        - { name: trust, mountPath: /etc/etcdd/trust, readOnly: true }
        {{- end }}
        {{- if $backup.claim }}
        - { name: backups, mountPath: /var/backups }
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - { name: {{ $volume }}, mountPath: /etc/etcdd/{{ $volume }}, readOnly: true }
        {{- end }}
        {{- end }}
  volumes:
    - { name: tmp, emptyDir: {} }
    {{- $password | nindent 4 }}
    {{- $trust | nindent 4 }}
    {{- with $backup.claim }}
    - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
    {{- end }}
    {{- range $volume, $secret := $secrets }}
    {{- if $secret }}
    - { name: {{ $volume }}, secret: { secretName: {{ quote $secret }} } }
    {{- end }}
    {{- end }}
{{- end }}

{{/* Tells the first hook whether pods without a StatefulSet would restart. */}}
{{- define "etcdd.memberHash" -}}
{{ include "etcdd.member" . | fromYaml | toJson | sha256sum | trunc 16 }}
{{- end }}
