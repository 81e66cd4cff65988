# What `helm install` renders without changes is config/k8s with its component tls. docs/kubernetes.md explains both.

# Number of nodes. To change it later is to scale: nodes join the cluster, or leave it and give their data back.
replicaCount: 3
# Number of nodes that found the cluster. The default is replicaCount, at most 3, when the chart is installed. It stays when
# you scale, and so does the number of owners of each key. With `helm template`, set it yourself.
founders:

image:
  repository: rondo
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Settings of the nodes, as in rondo.toml: docs/configuration.md lists them. Example: {n: 5, disk: {hint_bytes: 1073741824}}
config:
  log: {format: json}
  # The network policy below limits who can connect. Clients need tokens in any case, but Prometheus does not.
  require_tokens: true
  public_metrics: true

# Name of a secret with the keys "secret" (all nodes share it) and "admin-token" (an access token that allows everything),
# at least 16 bytes each. Without one, the chart makes both, and keeps them in upgrades. It cannot see what is there with
# `helm template`, as Argo CD and others use it: they need a secret here, or each run would make a new one.
existingSecret: ""

persistence:
  size: 10Gi
  # The default is the cluster's own.
  storageClass: ""

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

tls:
  # With false, the nodes run with `insecure`: use it in a service mesh. Clients still need tokens.
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. Without one, the chart makes an authority and a certificate for ten years, under the
  # release's full name with "-tls", and keeps them in upgrades. With `helm template`, name a secret or use cert-manager.
  existingSecret: ""
  # Further DNS names for the certificate, such as that of a load balancer. The chart's own one gets them only when it is made.
  names: []
  # Lets cert-manager make and renew the secret. Nodes trust every certificate of the issuer, so it must have its own authority.
  certManager:
    enabled: false
    issuerRef: {kind: Issuer, name: rondo-authority}

service:
  type: ClusterIP
  annotations: {}

# For the Prometheus operator: scrapes every node, and loads the alert rules of docs/alerts.md.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# For Grafana's sidecar: the dashboard as a ConfigMap.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

podDisruptionBudget:
  enabled: true
  # Pods that may be stopped on purpose at a time. The default is what a quorum of N owners can spare: 1 with three owners,
  # 0 with one or two. With 0, `kubectl drain` waits until you set 1 and accept that requests fail.
  maxUnavailable:

networkPolicy:
  enabled: true
  # Who may use the client port. The default is every pod of the Kubernetes cluster, such as an ingress or Prometheus.
  clients:
    - namespaceSelector: {}

# The default spreads the pods over machines and zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podAnnotations: {}

# Copies the cluster to S3 (docs/backup.md).
backup:
  enabled: false
  schedule: "30 * * * *"
  destination: s3://my-bucket/rondo
  keep: 48
  # Secret with RONDO_TOKEN, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, and for other stores AWS_ENDPOINT_URL. The
  # default is the release's full name with "-backup".
  existingSecret: ""
