{{- if .Values.monitoring.enabled }}
{{- $labels := merge (dict) .Values.monitoring.labels (include "flotta.labels" (dict "root" .) | fromYaml) }}
{{- /* By default `instance` is the pod's address, which changes with each restart. */}}
{{- $relabelings := list
      (dict "sourceLabels" (list "__meta_kubernetes_pod_name") "targetLabel" "instance")
      (dict "sourceLabels" (list "__meta_kubernetes_pod_label_app_kubernetes_io_component") "targetLabel" "component")
      (dict "replacement" (include "flotta.name" .) "targetLabel" "flotta_cluster") }}
{{- $token := dict "name" (include "flotta.metricsSecret" .) "key" "metrics-token" }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "flotta.name" . }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "flotta.selector" (dict "root" .) | nindent 6 }}
  endpoints:
    - port: metrics
      {{- if $token.name }}
      authorization:
        {{- toYaml (dict "credentials" $token) | nindent 8 }}
      {{- end }}
      relabelings:
        {{- toYaml $relabelings | nindent 8 }}
    - port: admin
      {{- if $token.name }}
      authorization:
        {{- toYaml (dict "credentials" $token) | nindent 8 }}
      {{- end }}
      relabelings:
        {{- toYaml $relabelings | nindent 8 }}
      {{- if eq (include "flotta.scheme" .) "https" }}
      scheme: https
      tlsConfig:
        ca:
          secret:
            name: {{ include "flotta.tlsSecret" . }}
            key: ca.crt
        serverName: {{ include "flotta.name" $ }}-admin.{{ $.Release.Namespace }}.svc
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "flotta.name" . }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- /* Rules about absent targets must not see those of another release. */}}
  {{- $own := printf "namespace=%q,flotta_cluster=%q" .Release.Namespace (include "flotta.name" .) }}
  {{- .Files.Get "alerts.yml" | replace `job=~"flotta.*"` $own | nindent 2 }}
{{- end }}
