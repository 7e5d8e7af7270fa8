{{- $name := include "flotta.secret" . }}
{{- if not (or .Values.existingSecret (lookup "v1" "Secret" .Release.Namespace $name)) }}
{{- if .Release.IsUpgrade }}
{{- fail (printf "the Secret %s is not there, and processes that run have its token: restore it, or name another one in existingSecret (for a dry run use --dry-run=server)" $name) }}
{{- end }}
# A hook is created once and is no part of the release, so `helm rollback` cannot bring a replaced secret back.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" (dict "root" .) | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/resource-policy: keep
type: Opaque
data:
  internal-grpc-token: {{ randAlphaNum 48 | b64enc }}
  admin-api-key: {{ randAlphaNum 48 | b64enc }}
{{- end }}
