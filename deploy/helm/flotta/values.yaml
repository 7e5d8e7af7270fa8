# docs/how-to/deploy/kubernetes.md explains this chart. values.schema.json defines the allowed values.

image:
  # Required: the repository you pushed the image to. Your cluster must be able to reach it.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# A Secret with the keys internal-grpc-token, admin-api-key, operator-token and app-token. Empty: the chart creates one
# on install, and keeps it. The optional keys internal-grpc-token-also and admin-api-key-also are for rotating a secret.
# /metrics requires its key metrics-token. If the chart finds none there, it creates one in the Secret NAME-metrics.
existingSecret: ""

# Names of additional Secrets for all services.
# Each key is an environment variable, such as FLOTTA_GATEWAY_REGATTA_TABLES_TOKEN.
secretVariables: ""
# Each key is a file in /run/flotta-files, for settings such as mirror_token_file.
secretFiles: ""

# true: no TLS, unless tls.existingSecret is set. Secrets and data then cross the network unencrypted.
allowPlaintext: false
# true: every client that reaches a gateway can use all tables, until you change the permissions of `anonymous`.
allowAnonymous: false

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as created by cert-manager. Empty: the chart creates a CA and a
  # certificate, and keeps them.
  existingSecret: ""
  # allow, prefer or require. A running cluster turns TLS on in three upgrades, one for each mode.
  mode: require
  # Whether clients of gateways, storage nodes and coordinators must present a certificate from the same CA.
  # Needs tls.existingSecret.
  clientCertificates: false

# The shards of the first table. Later changes have no effect: use `flotta reshard`.
shards:
  count: 8
  replicas: 3

# A service's `settings` are listed in docs/reference/configuration.md, for example {tick_ms: 100}.
# Memory settings are derived from `memoryMiB`, which is both the container's request and its limit.

coordinators:
  # 1, 3 or 5. Cannot be changed later.
  replicas: 3
  cpu: 250m
  memoryMiB: 512
  volume:
    sizeGiB: 10
    # Empty: the default storage class.
    storageClass: ""
  settings: {}

storage:
  replicas: 3
  cpu: "1"
  memoryMiB: 4096
  volume:
    sizeGiB: 100
    storageClass: ""
  settings: {}

gateways:
  replicas: 2
  cpu: "1"
  memoryMiB: 1024
  # Space on the node's disk for changes that arrive while tables are copied from Armada.
  spoolGiB: 8
  service:
    type: ClusterIP
    annotations: {}
  settings: {}

admin:
  cpu: 100m
  memoryMiB: 1024
  settings: {}

backups:
  volume:
    sizeGiB: 100
    storageClass: ""
  # Use an existing claim instead. It must be writable by the pod.
  existingClaim: ""
  # Archives all changes, for point-in-time restores. true: next to the backups. s3://bucket/folder: in S3, with the
  # s3_* settings of `admin` or the AWS_ variables of `secretVariables`.
  archive: false

networkPolicy:
  enabled: true
  # Allowed peers, in the format of a NetworkPolicy's `from`.
  # Gateways. Empty: no restriction.
  clients: []
  # The admin service. Empty: only `kubectl port-forward`.
  operators: []
  # Probes and metrics. Empty: no restriction.
  monitoring: []

# For Prometheus Operator: a ServiceMonitor, and a PrometheusRule with alerts.
monitoring:
  enabled: false
  # The labels by which your Prometheus selects them, such as {release: kube-prometheus-stack}.
  labels: {}

# Whether pods have only IPv6 addresses.
ipv6: false
priorityClassName: ""
nodeSelector: {}
tolerations: []
