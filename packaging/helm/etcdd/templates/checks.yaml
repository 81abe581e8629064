{{- /* The rules that the schema cannot express. */}}
{{- $name := include "etcdd.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
  {{- fail (printf "the name %s must begin with a letter, and have no dot and at most 52 characters" $name) }}
{{- end }}
{{- with .Values }}
  {{- if lt (int .replicas) (int (max .founders .voters)) }}
    {{- fail (printf "replicas (%v) must be at least founders (%v) and voters (%v)" .replicas .founders .voters) }}
  {{- end }}
  {{- if and (eq (int .founders) 1) (gt (int .replicas) 1) }}
    {{- fail "several replicas need at least 3 founders, because a single one can found a second cluster after losing its volume" }}
  {{- end }}
  {{- if and .backup.bucket .backup.claim }}
    {{- fail "set only one of backup.bucket and backup.claim" }}
  {{- end }}
  {{- if and (or .backup.restore .backup.encryptTo) (not (or .backup.bucket .backup.claim)) }}
    {{- fail "backup.restore and backup.encryptTo need backup.bucket or backup.claim" }}
  {{- end }}
  {{- if and .tls.serverSecret .hook.enabled (not .tls.clientSecret) }}
    {{- fail "tls.serverSecret needs tls.clientSecret, with which the hook connects" }}
  {{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "etcdd/founders" "" }}
  {{- if ne . (include "etcdd.founders" $) }}
    {{- fail (printf "the founders must stay %s: keep founders, clusterDomain and tls.peerSecret" .) }}
  {{- end }}
{{- end }}
