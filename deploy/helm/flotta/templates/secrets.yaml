{{- /* These Secrets share one file, because the application's repeats values that are generated for the others. */}}
{{- $name := include "flotta.secret" . }}
{{- $there := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $appToken := dig "data" "app-token" "" $there | b64dec | trim }}
{{- if not .Values.existingSecret }}
{{- if and .Release.IsUpgrade (not $there) }}
{{- fail (printf "the Secret %s is missing, but running processes use its token: restore it, or set existingSecret to another one (for a dry run use --dry-run=server)" $name) }}
{{- end }}
{{- /* A hook is created once and is not part of the release, so `helm rollback` cannot bring a replaced secret back.
A Secret that is part of the release already must stay in it under Helm 3, which cannot roll back to a revision with an
object that exists but is missing from the current revision. */}}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $there }}
{{- $stays := and (eq $owner .Release.Name) (hasPrefix "v3." .Capabilities.HelmVersion.Version) }}
{{- if or $stays (not $there) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" (dict "root" .) | nindent 4 }}
  annotations:
    {{- if not $there }}
    helm.sh/hook: pre-install
    {{- end }}
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- if $there }}
  {{- toYaml $there.data | nindent 2 }}
  {{- else }}
  internal-grpc-token: {{ randAlphaNum 48 | b64enc }}
  admin-api-key: {{ randAlphaNum 48 | b64enc }}
  metrics-token: {{ randAlphaNum 48 | b64enc }}
  operator-token: {{ randAlphaNum 48 | b64enc }}
  {{- $appToken = randAlphaNum 48 }}
  app-token: {{ $appToken | b64enc }}
  {{- end }}
{{- end }}
{{- end }}

{{- $metricsName := include "flotta.metricsSecret" . }}
{{- if and $metricsName (ne $metricsName $name) (not (lookup "v1" "Secret" .Release.Namespace $metricsName)) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $metricsName }}
  labels:
    {{- include "flotta.labels" (dict "root" .) | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/resource-policy: keep
type: Opaque
data:
  metrics-token: {{ randAlphaNum 48 | b64enc }}
{{- end }}

{{- $prefix := include "flotta.name" . }}
{{- $domain := printf "%s.svc" .Release.Namespace }}
{{- $tlsName := include "flotta.tlsSecret" . }}
{{- $ca := "" }}
{{- if $tlsName }}
{{- $certificate := lookup "v1" "Secret" .Release.Namespace $tlsName }}
{{- $ca = dig "data" "ca.crt" "" $certificate }}
{{- if not (or $certificate .Values.tls.existingSecret) }}
{{- /* `helm template` sees no Secret, and would replace the CA of a running cluster each time. */}}
{{- if and .Values.existingSecret (not $there) }}
{{- fail (printf "the Secret %s is not visible, so a generated certificate could not be kept. With `helm template`, set tls.existingSecret, or allowPlaintext for no TLS. Otherwise create that Secret first (for a dry run use --dry-run=server)" $name) }}
{{- end }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-coordinator" $prefix) }}
{{- range dig "spec" "template" "spec" "volumes" list $running }}
{{- if eq .name "tls" }}
{{- fail (printf "the Secret %s is missing, and running processes would not trust a new CA: restore it, or set tls.existingSecret" $tlsName) }}
{{- end }}
{{- end }}
{{- /* Helm cannot renew a certificate, so it is valid for as long as its CA. */}}
{{- $days := 3650 }}
{{- $authority := genCA (printf "%s CA" $prefix) $days }}
{{- $hosts := list "localhost" }}
{{- range list "*.%s-coordinator.%s" "*.%s-storage.%s" "%s-gateway.%s" "%s-admin.%s" }}
{{- $hosts = append $hosts (printf . $prefix $domain) }}
{{- end }}
{{- $pair := genSignedCert $prefix list $hosts $days $authority }}
{{- $ca = $authority.Cert | b64enc }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $tlsName }}
  labels:
    {{- include "flotta.labels" (dict "root" .) | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  ca.crt: {{ $ca }}
  tls.crt: {{ $pair.Cert | b64enc }}
  tls.key: {{ $pair.Key | b64enc }}
{{- end }}
{{- end }}

{{- if $appToken }}
{{- $origin := printf "%s@%s-gateway.%s:7000" (urlquery $appToken) $prefix $domain }}
{{- $hasTls := eq (include "flotta.scheme" .) "https" }}
---
# All that an application needs, and none of the cluster's own secrets.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $prefix }}-app
  labels:
    {{- include "flotta.labels" (dict "root" .) | nindent 4 }}
type: Opaque
data:
  FLOTTA_URL: {{ printf (ternary "flottas://%s?ca=/etc/flotta/ca.crt" "flotta://%s?allow_plaintext=true" $hasTls) $origin | b64enc }}
  {{- with $ca }}
  ca.crt: {{ . }}
  {{- end }}
{{- end }}
