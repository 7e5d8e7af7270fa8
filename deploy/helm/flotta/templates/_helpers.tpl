{{/* Names. "flotta" is not repeated, and 40 characters leave room for what Kubernetes appends. */}}
{{- define "flotta.name" -}}
{{- $name := ternary .Release.Name (printf "%s-flotta" .Release.Name) (contains "flotta" .Release.Name) -}}
{{- $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- define "flotta.secret" -}}
{{- .Values.existingSecret | default (printf "%s-secrets" (include "flotta.name" .)) -}}
{{- end }}

{{- define "flotta.image" -}}
{{- $repository := required "image.repository is empty: push the image to a registry that the cluster can reach, and set its name" .Values.image.repository -}}
{{- printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) -}}
{{- end }}

{{/* Arguments: root, component. */}}
{{- define "flotta.selector" -}}
app.kubernetes.io/name: flotta
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- end }}

{{- define "flotta.labels" -}}
{{ include "flotta.selector" . }}
app.kubernetes.io/version: {{ .root.Values.image.tag | default .root.Chart.AppVersion | trunc 63 | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ .root.Chart.Name }}-{{ .root.Chart.Version }}
{{- end }}

{{/* Addresses. They omit the cluster domain, which the resolver adds. */}}
{{- define "flotta.coordinators" -}}
{{- $name := printf "%s-coordinator" (include "flotta.name" .) -}}
{{- range $n := until (int .Values.coordinators.replicas) -}}
{{- if $n }},{{ end }}{{ $name }}-{{ $n }}.{{ $name }}.{{ $.Release.Namespace }}.svc:9001
{{- end -}}
{{- end }}

{{- define "flotta.peers" -}}
{{- range $n, $address := splitList "," (include "flotta.coordinators" .) -}}
{{- if $n }},{{ end }}{{ index (splitList "." $address) 0 }}={{ $address }}
{{- end -}}
{{- end }}

{{/* The Secret with the key metrics-token; empty if /metrics is open. A main Secret that lacks the key gets a second one
beside it, because the chart cannot change it. */}}
{{- define "flotta.metricsSecret" -}}
{{- $there := lookup "v1" "Secret" .Release.Namespace (include "flotta.secret" .) -}}
{{- if or (dig "data" "metrics-token" "" $there) (not (or $there .Values.existingSecret)) -}}
{{- include "flotta.secret" . -}}
{{- else if not .Values.allowAnonymous -}}
{{- ternary (include "flotta.secret" .) (printf "%s-metrics" (include "flotta.name" .)) (empty $there) -}}
{{- end -}}
{{- end }}

{{/* The Secret with the certificate; empty without TLS. */}}
{{- define "flotta.tlsSecret" -}}
{{- if or .Values.tls.existingSecret (not .Values.allowPlaintext) -}}
{{- .Values.tls.existingSecret | default (printf "%s-certificate" (include "flotta.name" .)) -}}
{{- end -}}
{{- end }}

{{/* "off", or the services' tls_mode. `helm upgrade --reuse-values` from an earlier chart has no tls.mode. */}}
{{- define "flotta.tlsMode" -}}
{{ ternary (.Values.tls.mode | default "require") "off" (ne (include "flotta.tlsSecret" .) "") }}
{{- end }}

{{/* How clients reach the admin service. While "allow" rolls out, its pod may still be one without TLS. */}}
{{- define "flotta.scheme" -}}
{{ ternary "https" "http" (has (include "flotta.tlsMode" .) (list "prefer" "require")) }}
{{- end }}

{{- define "flotta.admin" -}}
{{ include "flotta.scheme" . }}://{{ include "flotta.name" . }}-admin.{{ .Release.Namespace }}.svc:8089
{{- end }}

{{/* The gateways' port for clients of Armada and Regatta; empty if there is none that other pods can reach. */}}
{{- define "flotta.regattaPort" -}}
{{- $listen := .Values.gateways.settings.regatta_listen | default "" -}}
{{- if regexMatch `^(0\.0\.0\.0|\[::\]):[0-9]+$` $listen }}{{ splitList ":" $listen | last }}{{ end -}}
{{- end }}

{{/* All interfaces. */}}
{{- define "flotta.any" -}}
{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}
{{- end }}

{{/* Variables that every container has. */}}
{{- define "flotta.variables" -}}
- name: POD_NAME
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
- name: POD_IP
  valueFrom:
    fieldRef:
      fieldPath: status.podIP
- name: FLOTTA_INTERNAL_TOKEN_FILE
  value: /run/flotta/internal-grpc-token
{{- with include "flotta.metricsSecret" . }}
- name: FLOTTA_METRICS_TOKEN
  valueFrom:
    secretKeyRef:
      name: {{ . }}
      key: metrics-token
      optional: true
{{- end }}
{{- if .Values.allowAnonymous }}
- name: FLOTTA_ALLOW_ANONYMOUS
  value: "true"
{{- end }}
- name: FLOTTA_INTERNAL_TOKEN_ALSO
  valueFrom:
    secretKeyRef:
      name: {{ include "flotta.secret" . }}
      key: internal-grpc-token-also
      optional: true
{{- if eq (include "flotta.scheme" .) "http" }}
- name: FLOTTA_ALLOW_PLAINTEXT
  value: "true"
{{- end }}
{{- if include "flotta.tlsSecret" . }}
- name: FLOTTA_TLS_CERT_FILE
  value: /run/flotta-tls/tls.crt
- name: FLOTTA_TLS_KEY_FILE
  value: /run/flotta-tls/tls.key
- name: FLOTTA_TLS_CA_FILE
  value: /run/flotta-tls/ca.crt
{{- if ne (include "flotta.tlsMode" .) "require" }}
- name: FLOTTA_TLS_MODE
  value: {{ include "flotta.tlsMode" . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings of a service as variables. Arguments: service, chosen (by this chart), given (by the user; takes precedence). */}}
{{- define "flotta.settings" -}}
{{- $service := upper .service }}
{{- range $key, $value := merge (dict) .given .chosen }}
- name: FLOTTA_{{ $service }}_{{ upper $key }}
  {{- if kindIs "slice" $value }}
  value: {{ join "," $value | quote }}
  {{- else if kindIs "float64" $value }}
  value: {{ printf "%.0f" $value | quote }}
  {{- else }}
  value: {{ $value | toString | quote }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Other fields that all containers share. Arguments: root, values (cpu and memoryMiB). */}}
{{- define "flotta.container" -}}
image: {{ include "flotta.image" .root | quote }}
imagePullPolicy: {{ .root.Values.image.pullPolicy }}
{{- with .root.Values.secretVariables }}
envFrom:
  - secretRef:
      name: {{ . }}
{{- end }}
{{- with .values }}
resources:
  requests:
    cpu: {{ .cpu | quote }}
    memory: {{ .memoryMiB }}Mi
  limits:
    memory: {{ .memoryMiB }}Mi
{{- end }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{- define "flotta.mounts" -}}
- name: tmp
  mountPath: /tmp
- name: secrets
  mountPath: /run/flotta
  readOnly: true
{{- if include "flotta.tlsSecret" . }}
- name: tls
  mountPath: /run/flotta-tls
  readOnly: true
{{- end }}
{{- if .Values.secretFiles }}
- name: files
  mountPath: /run/flotta-files
  readOnly: true
{{- end }}
{{- end }}

{{/* The kubelet evicts a pod whose /tmp exceeds the limit. Arguments: root, spoolGiB (what the service may write there). */}}
{{- define "flotta.volumes" -}}
- name: tmp
  emptyDir:
    sizeLimit: {{ add 1 (.spoolGiB | default 0) }}Gi
{{- with .root }}
- name: secrets
  secret:
    secretName: {{ include "flotta.secret" . }}
    defaultMode: 0440
{{- with include "flotta.tlsSecret" . }}
- name: tls
  secret:
    secretName: {{ . }}
    defaultMode: 0440
{{- end }}
{{- with .Values.secretFiles }}
- name: files
  secret:
    secretName: {{ . }}
    defaultMode: 0440
{{- end }}
{{- end }}
{{- end }}

{{/* The user matches the image. Service links are off: FLOTTA_GATEWAY_PORT would be mistaken for a setting. */}}
{{- define "flotta.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* One pod per machine while there are enough. Unschedulable machines do not count, or pods would wait for
them. Arguments: root, component. */}}
{{- define "flotta.spread" -}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels:
        {{- include "flotta.selector" . | nindent 8 }}
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels:
        {{- include "flotta.selector" . | nindent 8 }}
{{- end }}

{{/* A start may take ten minutes, and a busy process is not killed within the first minute. The kubelet waits for each
probe, so a process that hangs is unready after four timeouts, 16 s.
Arguments: port, scheme, pause (the seconds for which /readyz must succeed before the pod is ready).

The pause lets the other processes reconnect to a restarted pod before the next one stops. minReadySeconds is not enough:
evictions ignore it, and older releases of Kubernetes also do in rolling updates with podManagementPolicy Parallel. */}}
{{- define "flotta.probes" -}}
startupProbe:
  httpGet:
    path: /livez
    port: {{ .port }}
    scheme: {{ .scheme | default "HTTP" }}
  periodSeconds: 1
  timeoutSeconds: 4
  failureThreshold: 600
livenessProbe:
  httpGet:
    path: /livez
    port: {{ .port }}
    scheme: {{ .scheme | default "HTTP" }}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet:
    path: /readyz
    port: {{ .port }}
    scheme: {{ .scheme | default "HTTP" }}
  periodSeconds: 1
  timeoutSeconds: 4
  failureThreshold: 4
  successThreshold: {{ add 1 (.pause | default 0) }}
{{- end }}

{{/* Twice the time after which a service exits on its own. */}}
{{- define "flotta.grace" -}}
terminationGracePeriodSeconds: {{ add 20 (div (mul 2 (int (.settings.stop_timeout_ms | default 5000))) 1000) }}
{{- end }}

{{- define "flotta.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .storageClass }}
storageClassName: {{ . }}
{{- end }}
resources:
  requests:
    storage: {{ .sizeGiB }}Gi
{{- end }}
