{{- /* Creates nothing. Refuses an upgrade in which old and new pods could not connect to each other: only neighbouring
modes can. Pods count as well as their templates, because the previous step may still be rolling out. */}}
{{- define "flotta.tlsModeOf" -}}
{{- $variables := dict }}
{{- range .containers }}{{ range .env }}{{ $_ := set $variables .name .value }}{{ end }}{{ end }}
{{- ternary ($variables.FLOTTA_TLS_MODE | default "require") "off" (hasKey $variables "FLOTTA_TLS_CERT_FILE") }}
{{- end }}
{{- /* A StatefulSet is deleted, while its pods run, to enlarge their volumes. */}}
{{- $name := include "flotta.name" . }}
{{- $storage := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-storage" $name) }}
{{- $running := or $storage (lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-coordinator" $name)) }}
{{- if and .Release.IsUpgrade $running }}
{{- $step := dict "off" 0 "allow" 1 "prefer" 2 "require" 3 }}
{{- $wanted := include "flotta.tlsMode" . }}
{{- $current := include "flotta.tlsModeOf" $running.spec.template.spec }}
{{- $procedure := "TLS is turned on in three upgrades, with tls.mode allow, prefer and require, and off in reverse order. See docs/how-to/deploy/kubernetes-tls.md#turning-tls-on" }}
{{- if eq $current "off" }}
{{- $procedure = printf "To stay without TLS, set allowPlaintext to true. %s" $procedure }}
{{- end }}
{{- if not (has (sub (get $step $wanted) (get $step $current) | int) (list -1 0 1)) }}
{{- fail (printf "tls.mode: the cluster cannot go from %q to %q in one upgrade, because old and new pods could not connect. %s" $current $wanted $procedure) }}
{{- end }}
{{- if ne $wanted $current }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $isOwn := and (eq (get $labels "app.kubernetes.io/name") "flotta") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- $isService := has (get $labels "app.kubernetes.io/component") (list "coordinator" "storage" "gateway" "admin") }}
{{- if and $isOwn $isService (not (has .status.phase (list "Succeeded" "Failed"))) }}
{{- $mode := include "flotta.tlsModeOf" .spec }}
{{- if not (has (sub (get $step $wanted) (get $step $mode) | int) (list -1 0 1)) }}
{{- fail (printf "tls.mode: the pod %s still runs with %q, and could not connect to pods with %q. Wait until the previous upgrade has replaced it. %s" .metadata.name $mode $wanted $procedure) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if and .Values.tls.clientCertificates (not .Values.tls.existingSecret) }}
{{- fail "tls.clientCertificates needs tls.existingSecret, because the chart keeps no CA key that could sign a client's certificate. Name a Secret from your own CA, or set tls.clientCertificates to false" }}
{{- end }}
