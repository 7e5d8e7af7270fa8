{{- $name := printf "%s-storage" (include "flotta.name" .) }}
{{- $which := dict "root" . "component" "storage" }}
{{- $memory := int .Values.storage.memoryMiB }}
{{- $chosen := dict
      "advertise" (printf "$(POD_NAME).%s.%s.svc:8001" $name .Release.Namespace)
      "listen" (printf "%s:8001" (include "flotta.any" .))
      "coordinators" (include "flotta.coordinators" .)
      "data_dir" "/var/lib/flotta/node"
      "memory_bytes" (printf "%dMiB" (div $memory 2))
      "operation_bytes_max" (printf "%dMiB" (min 256 (div $memory 8)))
      "log_format" "json" }}
{{- if and (include "flotta.tlsSecret" .) .Values.tls.clientCertificates }}
{{- $_ := set $chosen "tls_client_ca_file" "/run/flotta-tls/ca.crt" }}
{{- end }}
# Storage nodes find each other before they are ready.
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
      port: 8001
    - name: metrics
      port: 18001
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.storage.replicas }}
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
      {{- include "flotta.grace" .Values.storage | nindent 6 }}
      containers:
        - name: storage
          # The name of a node belongs to its volume: the cluster refuses a node that comes back without its data, so a pod
          # with an empty volume is a new node.
          command: [sh, -ec]
          args:
            - |
              cd /var/lib/flotta
              if ! [ -s node-id ]; then
                  echo "$POD_NAME-$(od -An -N3 -tx1 /dev/urandom | tr -d ' ')" > node-id.new
                  sync node-id.new
                  mv node-id.new node-id
                  sync .
              fi
              exec flotta-storage --node-id "$(cat node-id)" --zone "${ZONE:-local}"
          env:
            {{- include "flotta.variables" . | nindent 12 }}
            - name: FLOTTA_STORAGE_MACHINE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # Kubernetes gives pods this label from version 1.35.
            - name: ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- include "flotta.settings" (dict "service" "storage" "chosen" $chosen "given" .Values.storage.settings) | nindent 12 }}
          {{- include "flotta.container" (dict "root" . "values" .Values.storage) | nindent 10 }}
          ports:
            - name: grpc
              containerPort: 8001
            - name: metrics
              containerPort: 18001
          {{- include "flotta.probes" (dict "port" 18001 "pause" 10) | nindent 10 }}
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
        {{- include "flotta.claim" .Values.storage.volume | nindent 8 }}
