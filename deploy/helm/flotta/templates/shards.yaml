{{- if gt (int .Values.shards.replicas) (int .Values.storage.replicas) }}
{{- fail (printf "shards.replicas is %v, but storage.replicas is only %v: each replica needs its own storage node" .Values.shards.replicas .Values.storage.replicas) }}
{{- end }}
{{- define "flotta.shards" -}}
metadata:
  labels:
    {{- include "flotta.selector" (dict "root" . "component" "shards") | nindent 4 }}
spec:
  restartPolicy: OnFailure
  {{- include "flotta.pod" . | nindent 2 }}
  containers:
    - name: shards
      command:
        - python3
        - -m
        - flotta_admin.bootstrap
        - --admin={{ include "flotta.admin" . }}
        - --nodes={{ .Values.storage.replicas }}
        - --shards={{ .Values.shards.count }}
        - --rf={{ .Values.shards.replicas }}
        - --timeout-s=600
        - --tokens=/run/flotta
        {{- if not .Values.allowAnonymous }}
        - --close
        {{- end }}
      env:
        {{- include "flotta.variables" . | nindent 8 }}
        - name: FLOTTA_ADMIN_API_KEY_FILE
          value: /run/flotta/admin-api-key
      {{- include "flotta.container" (dict "root" . "values" (dict "cpu" "50m" "memoryMiB" 256)) | nindent 6 }}
      volumeMounts:
        {{- include "flotta.mounts" . | nindent 8 }}
  volumes:
    {{- include "flotta.volumes" (dict "root" .) | nindent 4 }}
{{- end }}
{{- $pod := include "flotta.shards" . }}
# Creates the first credentials and shards. A cluster that has shards is not changed. The name has a digest, because Jobs are immutable.
# It cannot be a hook: `helm install --wait` waits for gateways, which are ready once there are shards, before it runs one.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "flotta.name" . }}-shards-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{- include "flotta.labels" (dict "root" . "component" "shards") | nindent 4 }}
spec:
  backoffLimit: 20
  template:
    {{- $pod | nindent 4 }}
