{{- $name := printf "%s-admin" (include "flotta.name" .) }}
{{- $which := dict "root" . "component" "admin" }}
{{- $chosen := dict
      "listen" (printf "%s:8089" (include "flotta.any" .))
      "coordinators" (include "flotta.coordinators" .)
      "api_key_file" "/run/flotta/admin-api-key"
      "api_key_also_file" "/run/flotta/admin-api-key-also"
      "backup_dir" "/var/lib/flotta/backups"
      "allowed_ips" "0.0.0.0/0,::/0"
      "log_format" "json" }}
{{- with .Values.backups.archive }}
{{- $_ := set $chosen "archive" (ternary . "archive" (kindIs "string" .)) }}
{{- end }}
# The pod is unready while no coordinator leads, which is when `flotta recover coordinators` and the console need it.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "flotta.selector" $which | nindent 4 }}
  ports:
    - name: admin
      port: 8089
---
{{- if not .Values.backups.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "flotta.name" . }}-backups
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "flotta.claim" .Values.backups.volume | nindent 2 }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "flotta.labels" $which | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate  # the volume cannot be mounted on two machines at once
  selector:
    matchLabels:
      {{- include "flotta.selector" $which | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "flotta.selector" $which | nindent 8 }}
    spec:
      {{- include "flotta.pod" . | nindent 6 }}
      {{- include "flotta.grace" .Values.admin | nindent 6 }}
      containers:
        - name: admin
          command: [flotta-admin]
          env:
            {{- include "flotta.variables" . | nindent 12 }}
            # For `kubectl exec deploy/{{ $name }} -- flotta status`.
            - name: FLOTTA_ADMIN
              value: {{ include "flotta.admin" . }}
            - name: FLOTTA_COORDINATORS
              value: {{ include "flotta.coordinators" . }}
            - name: FLOTTA_GATEWAY
              value: {{ include "flotta.name" . }}-gateway.{{ .Release.Namespace }}.svc:7000
            - name: FLOTTA_TOKEN
              valueFrom:
                secretKeyRef:
                  name: {{ include "flotta.secret" . }}
                  key: operator-token
                  optional: true
            {{- if include "flotta.tlsSecret" . }}
            # Gateways are queried by pod IP, which no certificate can list. All pods share one certificate.
            - name: FLOTTA_TLS_SERVER_NAME
              value: {{ $name }}.{{ .Release.Namespace }}.svc
            {{- end }}
            # Source addresses mean little here: the API key and the NetworkPolicy control access.
            {{- include "flotta.settings" (dict "service" "admin" "chosen" $chosen "given" .Values.admin.settings) | nindent 12 }}
          {{- include "flotta.container" (dict "root" . "values" .Values.admin) | nindent 10 }}
          ports:
            - name: admin
              containerPort: 8089
          {{- include "flotta.probes" (dict "port" 8089 "scheme" (include "flotta.scheme" . | upper)) | nindent 10 }}
          volumeMounts:
            {{- include "flotta.mounts" . | nindent 12 }}
            - name: backups
              mountPath: /var/lib/flotta
      volumes:
        {{- include "flotta.volumes" (dict "root" .) | nindent 8 }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ .Values.backups.existingClaim | default (printf "%s-backups" (include "flotta.name" .)) }}
