{{- $name := printf "%s-gateway" (include "flotta.name" .) }}
{{- $which := dict "root" . "component" "gateway" }}
{{- $share := printf "%dMiB" (div (int .Values.gateways.memoryMiB) 4) }}
{{- $spoolGiB := int (.Values.gateways.spoolGiB | default 8) }}
{{- $regatta := include "flotta.regattaPort" . }}
{{- $chosen := dict
      "advertise" (printf (ternary "[%s]:7000" "%s:7000" .Values.ipv6) "$(POD_IP)")
      "listen" (printf "%s:7000" (include "flotta.any" .))
      "coordinators" (include "flotta.coordinators" .)
      "request_bytes_max" $share
      "scan_bytes_max" $share
      "mirror_spool_bytes_max" (printf "%dGiB" $spoolGiB)
      "log_format" "json" }}
{{- if $regatta }}
{{- $_ := set $chosen "regatta_advertise" (printf "%s://%s.%s.svc:%s" (include "flotta.scheme" .) $name .Release.Namespace $regatta) }}
{{- end }}
{{- if and (include "flotta.tlsSecret" .) .Values.tls.clientCertificates }}
{{- $_ := set $chosen "tls_client_ca_file" "/run/flotta-tls/ca.crt" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
  {{- with .Values.gateways.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.gateways.service.type }}
  selector:
    {{- include "flotta.selector" $which | nindent 4 }}
  ports:
    - name: grpc
      port: 7000
    {{- with $regatta }}
    - name: regatta
      port: {{ . }}
    {{- end }}
---
# The address of each gateway. Metrics must stay out of a Service that may be public.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}s
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  clusterIP: None
  selector:
    {{- include "flotta.selector" $which | nindent 4 }}
  ports:
    - name: grpc
      port: 7000
    {{- with $regatta }}
    - name: regatta
      port: {{ . }}
    {{- end }}
    - name: metrics
      port: 17000
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  replicas: {{ .Values.gateways.replicas }}
  strategy:
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  selector:
    matchLabels:
      {{- include "flotta.selector" $which | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flotta.selector" $which | nindent 8 }}
    spec:
      {{- include "flotta.pod" . | nindent 6 }}
      {{- include "flotta.spread" $which | nindent 6 }}
      {{- include "flotta.grace" .Values.gateways | nindent 6 }}
      containers:
        - name: gateway
          command: [flotta-gateway]
          env:
            {{- include "flotta.variables" . | nindent 12 }}
            # Kubernetes gives pods this label from version 1.35.
            - name: FLOTTA_GATEWAY_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- include "flotta.settings" (dict "service" "gateway" "chosen" $chosen "given" .Values.gateways.settings) | nindent 12 }}
          {{- include "flotta.container" (dict "root" . "values" .Values.gateways) | nindent 10 }}
          ports:
            - name: grpc
              containerPort: 7000
            {{- with $regatta }}
            - name: regatta
              containerPort: {{ . }}
            {{- end }}
            - name: metrics
              containerPort: 17000
          {{- include "flotta.probes" (dict "port" 17000) | nindent 10 }}
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]  # until new connections stop arriving
          volumeMounts:
            {{- include "flotta.mounts" . | nindent 12 }}
      volumes:
        {{- include "flotta.volumes" (dict "root" . "spoolGiB" $spoolGiB) | nindent 8 }}
