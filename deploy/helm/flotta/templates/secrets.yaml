{{- if not .Values.existingSecret }}
{{- $name := include "flotta.secret" . }}
{{- $there := lookup "v1" "Secret" .Release.Namespace $name }}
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
  {{- end }}
{{- end }}
{{- end }}
