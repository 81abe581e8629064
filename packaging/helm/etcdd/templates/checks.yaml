{{- /* The rules that the schema cannot express. */}}
{{- $name := include "etcdd.name" . }}
{{- if or (not (regexMatch "^[a-z][a-z0-9-]{0,50}[a-z0-9]$" $name)) (regexMatch "^(on|off|yes|no|true|false|null)$" $name) }}
  {{- fail (printf "the name %s must be a DNS label of 2 to 52 characters that begins with a letter, and no YAML keyword" $name) }}
{{- end }}
{{- $tls := include "etcdd.tls" . | fromJson }}
{{- with .Values }}
  {{- if lt (int .replicas) (int (max .founders .voters)) }}
    {{- fail (printf "replicas (%v) must be at least founders (%v) and voters (%v)" .replicas .founders .voters) }}
  {{- end }}
  {{- if and (eq (int .founders) 1) (gt (int .replicas) 1) }}
    {{- fail "several replicas need at least 3 founders, because a single one can found a second cluster after losing its volume" }}
  {{- end }}
  {{- $isForced := get (.flags | default dict) "force-new-cluster" | toString | lower | regexMatch "^(1|t|true)$" }}
  {{- if and $isForced (gt (int .replicas) 1) }}
    {{- fail "with flags.force-new-cluster, each pod with data could start its own cluster; name one in recoverFrom instead" }}
  {{- end }}
  {{- if and .recoverFrom (not (has (trimPrefix (print $name "-") .recoverFrom) (without (toStrings (until (int .replicas))) .recoverFrom))) }}
    {{- fail (printf "recoverFrom must name a pod, such as %s-0" $name) }}
  {{- end }}
  {{- if and (has "client" $tls.managed) (not (has "server" $tls.managed)) (not $tls.certManager.issuerRef) }}
    {{- fail "your own tls.serverSecret needs tls.clientSecret or tls.certManager.issuerRef from the same CA" }}
  {{- end }}
  {{- if and (include "etcdd.trustVolume" $) (not (or $tls.peerSecret (and $tls.serverSecret $tls.clientCertAuth))) }}
    {{- fail "tls.trustBundle has no effect without peer TLS or client certificates" }}
  {{- end }}
  {{- if and .backup.bucket .backup.claim }}
    {{- fail "set only one of backup.bucket and backup.claim" }}
  {{- end }}
  {{- if and (or .backup.restore .backup.encryptTo) (not (or .backup.bucket .backup.claim)) }}
    {{- fail "backup.restore and backup.encryptTo need backup.bucket or backup.claim" }}
  {{- end }}
  {{- if and $tls.serverSecret $tls.clientCertAuth .hook.enabled (not $tls.clientSecret) }}
    {{- fail "tls.serverSecret needs tls.clientSecret, with which the hook connects" }}
  {{- end }}
{{- end }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Kubernetes would reject the StatefulSet only after the Services had lost their pods. */}}
{{- if and $live (not (deepEqual $live.spec.selector.matchLabels (include "etcdd.selector" . | fromYaml))) }}
  {{- fail "the selector cannot change: keep nameOverride and fullnameOverride as they were at the installation" }}
{{- end }}
{{- $founders := $live | dig "metadata" "annotations" "etcdd/founders" "" }}
{{- /* Operators delete the StatefulSet without its pods to change the volume template. */}}
{{- if and .Release.IsUpgrade (not $live) }}
  {{- range until (int .Values.replicas) }}
    {{- range lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name .) | dig "spec" "containers" list }}
      {{- range .command }}
        {{- if hasPrefix "--autopilot-founders=" . }}
          {{- $founders = trimPrefix "--autopilot-founders=" . }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $founders }}
  {{- if ne . (include "etcdd.founders" $) }}
    {{- fail (printf "the founders must stay %s: keep founders, clusterDomain and tls.peerSecret; without peer TLS, set tls.certManager.peers=false" .) }}
  {{- end }}
{{- end }}
{{- if and (dig "metadata" "annotations" "etcdd/paused" "" $live) (not (include "etcdd.guardsQuorum" .)) }}
  {{- fail "a failed upgrade has paused updates; repeat it or roll it back before you turn off the hooks" }}
{{- end }}
{{- /* Under another name, an empty cluster would replace the present one. */}}
{{- if .Release.IsUpgrade }}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
    {{- $notes := .metadata.annotations | default dict }}
    {{- $isOwn := eq (get $notes "meta.helm.sh/release-name") $.Release.Name }}
    {{- $chart := get $notes "etcdd/chart" }}
    {{- if and $isOwn (get $notes "etcdd/founders") (eq $chart $.Template.BasePath) (ne .metadata.name $name) }}
      {{- fail (printf "the name must stay %s: keep nameOverride and fullnameOverride; to add a second cluster, first upgrade without it" .metadata.name) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- /* An upgrade may keep the openings that the present StatefulSet has. A dry run cannot see it. */}}
{{- $openings := include "etcdd.openings" . | fromJsonArray }}
{{- if and .Release.IsUpgrade (not (include "etcdd.seesCluster" .)) }}
  {{- $openings = list }}
{{- else if $live }}
  {{- $command := join " " (first $live.spec.template.spec.containers).command }}
  {{- if not (regexMatch " --(client-cert-auth|root-password-file)" $command) }}
    {{- $openings = without $openings "clients" }}
  {{- end }}
  {{- if not (contains " --peer-client-cert-auth" $command) }}
    {{- $openings = without $openings "peers" }}
  {{- end }}
  {{- if and (has "issuer" $openings) (not (contains "=/etc/etcdd/trust/" $command)) }}
    {{- $certificate := lookup "cert-manager.io/v1" "Certificate" .Release.Namespace (printf "%s-%s" $name (first $tls.managed)) }}
    {{- if eq (dig "spec" "issuerRef" "name" "" $certificate) $tls.certManager.issuerRef.name }}
      {{- $openings = without $openings "issuer" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (without $openings "issuer") (not .Values.insecure) }}
  {{- fail (include "etcdd.insecureError" .) }}
{{- end }}
{{- if has "issuer" $openings }}
  {{- fail "if tls.certManager.issuerRef is an intermediate CA, any CA below its root could certify the user root: name the intermediate's own certificate in tls.trustBundle, or set tls.certManager.issuerIsRoot=true for a root CA" }}
{{- end }}

{{- define "etcdd.insecureError" -}}
{{- $namespace := print "--namespace " .Release.Namespace }}
{{- $helm := printf "helm %s %s packaging/helm/etcdd %s" (ternary "upgrade" "install" .Release.IsUpgrade) .Release.Name $namespace }}
{{- $helm = print $helm (ternary " --reuse-values" "" .Release.IsUpgrade) -}}
without peer TLS and client authentication, every pod could read and change the data.

To enable both with cert-manager, add your other values to these commands:

    kubectl create secret generic etcd-root {{ $namespace }} --from-literal=password="$(openssl rand -hex 24)"
    {{ $helm }} --values packaging/helm/etcdd/values-secure.yaml

To allow that access, to reuse the volumes of a release without peer TLS, or to keep an existing release
as it is under Argo CD or `helm template`:

    {{ $helm }} --set insecure=true

Without cert-manager, set tls.peerSecret, tls.serverSecret and tls.clientSecret.
{{- end }}
