# docs/kubernetes.md says how to use this chart. values.schema.json says what each value may be.

image:
  # Required: a registry that your cluster reaches, and to which you have pushed the image.
  repository: ""
  # Empty: the release of this chart.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with the credentials of the registry.
  pullSecrets: []

# A Secret with the keys internal-grpc-token and admin-api-key. Empty: the chart makes one at its installation, and keeps
# it. The optional keys internal-grpc-token-also and admin-api-key-also are accepted too, while a secret is being changed.
existingSecret: ""

# Names of further Secrets, for all services.
# Each key is an environment variable, such as FLOTTA_GATEWAY_REGATTA_TABLES_TOKEN.
secretVariables: ""
# Each key is a file in /run/flotta-files, for settings such as mirror_token_file.
secretFiles: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager makes them. Empty: no TLS.
  existingSecret: ""
  # allow, prefer or require. A running cluster turns TLS on in three upgrades, in this order.
  mode: require
  # Whether clients of gateways, storage nodes and coordinators must show a certificate of the same authority.
  clientCertificates: false

# The shards of the first table. Later values have no effect: see `flotta reshard`.
shards:
  count: 8
  replicas: 3

# `settings` of a service are those of docs/configuration.md, for example {tick_ms: 100}.
# Settings for memory follow from `memoryMiB`, which is both the request and the limit of the container.

coordinators:
  # 1, 3 or 5; it can never be changed.
  replicas: 3
  cpu: 250m
  memoryMiB: 512
  volume:
    sizeGiB: 10
    # Empty: the default of the cluster.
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
  # A claim of your own instead, which the pod may write to.
  existingClaim: ""
  # Archives all changes, for point-in-time restores. true: beside the backups. s3://bucket/folder: there, with the
  # s3_* settings of `admin` or the AWS_ variables of `secretVariables`.
  archive: false

networkPolicy:
  enabled: true
  # Who reaches what, as the `from` of a NetworkPolicy has it.
  # Gateways. Empty: everybody.
  clients: []
  # The admin service. Empty: only `kubectl port-forward`.
  operators: []
  # Probes and metrics. Empty: everybody.
  monitoring: []

# For Prometheus Operator: a ServiceMonitor, and a PrometheusRule with alerts.
monitoring:
  enabled: false
  # By which your Prometheus chooses them, such as {release: kube-prometheus-stack}.
  labels: {}

# Whether pods have only IPv6 addresses.
ipv6: false
priorityClassName: ""
nodeSelector: {}
tolerations: []
