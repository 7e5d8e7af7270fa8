{{- if .Values.networkPolicy.enabled }}
{{- $own := list (dict "podSelector" (dict "matchLabels" (include "flotta.selector" (dict "root" .) | fromYaml))) }}
{{- $monitoring := .Values.networkPolicy.monitoring | default (list (dict "namespaceSelector" dict)) }}
{{- $operators := concat $own .Values.networkPolicy.operators }}
{{- if .Values.monitoring.enabled }}
{{- $operators = concat $operators $monitoring }}
{{- end }}
{{- $clients := .Values.networkPolicy.clients }}
{{- if $clients }}
{{- $clients = concat $own $clients }}
{{- end }}
{{- $open := dict
      "coordinator" (list (dict "port" 9001 "from" $own) (dict "port" 19001 "from" $monitoring))
      "storage" (list (dict "port" 8001 "from" $own) (dict "port" 18001 "from" $monitoring))
      "gateway" (list (dict "port" 7000 "from" $clients) (dict "port" 17000 "from" $monitoring))
      "admin" (list (dict "port" 8089 "from" $operators)) }}
{{- with include "flotta.regattaPort" . }}
{{- $_ := set $open "gateway" (append $open.gateway (dict "port" (int .) "from" $clients)) }}
{{- end }}
{{- range $component, $rules := $open }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flotta.name" $ }}-{{ $component }}
  labels:
    {{- include "flotta.labels" (dict "root" $ "component" $component) | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "flotta.selector" (dict "root" $ "component" $component) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- range $rules }}
    - ports:
        - port: {{ .port }}
      {{- with .from }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
