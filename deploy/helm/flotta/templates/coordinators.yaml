{{- $name := printf "%s-coordinator" (include "flotta.name" .) }}
{{- $which := dict "root" . "component" "coordinator" }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (int .spec.replicas) (int $.Values.coordinators.replicas) }}
{{- fail (printf "coordinators.replicas is %v, but this cluster was created with %v, which cannot be changed" $.Values.coordinators.replicas .spec.replicas) }}
{{- end }}
{{- end }}
{{- $chosen := dict
      "node_id" "$(POD_NAME)"
      "peers" (include "flotta.peers" .)
      "listen" (printf "%s:9001" (include "flotta.any" .))
      "data_dir" "/var/lib/flotta/coordinator"
      "log_format" "json" }}
{{- if and (include "flotta.tlsSecret" .) .Values.tls.clientCertificates }}
{{- $_ := set $chosen "tls_client_ca_file" "/run/flotta-tls/ca.crt" }}
{{- end }}
# Coordinators find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "flotta.selector" $which | nindent 4 }}
  ports:
    - name: grpc
      port: 9001
    - name: metrics
      port: 19001
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.coordinators.replicas }}
  podManagementPolicy: Parallel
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
      {{- include "flotta.grace" .Values.coordinators | nindent 6 }}
      containers:
        - name: coordinator
          command: [flotta-coordinator]
          env:
            {{- include "flotta.variables" . | nindent 12 }}
            {{- include "flotta.settings" (dict "service" "coordinator" "chosen" $chosen "given" .Values.coordinators.settings) | nindent 12 }}
          {{- include "flotta.container" (dict "root" . "values" .Values.coordinators) | nindent 10 }}
          ports:
            - name: grpc
              containerPort: 9001
            - name: metrics
              containerPort: 19001
          {{- include "flotta.probes" (dict "port" 19001 "pause" 10) | nindent 10 }}
          volumeMounts:
            {{- include "flotta.mounts" . | nindent 12 }}
            - name: data
              mountPath: /var/lib/flotta
      volumes:
        {{- include "flotta.volumes" (dict "root" .) | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "flotta.claim" .Values.coordinators.volume | nindent 8 }}
