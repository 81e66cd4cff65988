# What `helm install` renders without changes is config/k8s with its component tls. docs/guides/kubernetes.md explains both.

# Number of nodes. To change it later is to scale: nodes join the cluster, or leave it and give their data back.
replicaCount: 3
# Number of nodes that found the cluster. The default is replicaCount, at most 3, when the chart is installed. It stays when
# you scale, and so does the number of owners of each key. With `helm template`, set it yourself.
founders:

# For one cluster in several data centres, with a release in each (docs/guides/kubernetes.md#regions): the region of these nodes.
region: ""
# Peer addresses (host:port) of another release. With any, this one founds no cluster, and needs the other's secrets.
join: []
# The DNS domain of this Kubernetes cluster, if nodes in another one must resolve the names of these pods.
clusterDomain: ""

# Lets a HorizontalPodAutoscaler choose the number of nodes, in place of replicaCount.
autoscaling:
  enabled: false
  # It never goes below the N of a bucket either.
  minReplicas: 3
  maxReplicas: 9
  # Percent of resources.requests.cpu. Without any target: 60.
  targetCPUUtilizationPercentage:
  # For each pod. It needs an adapter for the metric rondo_http_requests_per_second.
  targetRequestsPerSecond:
  # How long the load must be high, or low. Each step moves data.
  scaleUpAfterSeconds: 60
  scaleDownAfterSeconds: 600

# Properties of buckets, set after each installation, upgrade and rollback. Example: {locks: {mode: linearizable}, sessions: {ttl: 3600}}
buckets: {}
# Access tokens. Example: {app: {scopes: [read, write], buckets: ["app-*"]}}. The text of this one is the key "token" of the
# secret with the release's full name and "-token-app", or of its existingSecret. To end a token, set `revoked: true`.
tokens: {}

image:
  repository: rondo
  # The default is the chart's appVersion. In a file, quote a tag such as 1.10 or 007, which YAML reads as another number.
  tag: ""
  # Pins the image, as in sha256:…. It takes precedence over the tag, so change both in an upgrade.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Settings of the nodes, as in rondo.toml: docs/reference/settings.md lists them. Example: {n: 5, disk: {hint_bytes: 1073741824}}
# Before a pod starts on a snapshot of its volume, name it with a new label: {restored: ["rondo-1:2026-05-17"]}
config:
  log: {format: json}
  # The network policy below limits who can connect. Clients need tokens in any case, but Prometheus does not.
  require_tokens: true
  public_metrics: true

# Name of a secret with the keys "secret" (all nodes share it) and "admin-token" (an access token that allows everything),
# at least 16 bytes each. Without one, a job makes both, once.
existingSecret: ""

persistence:
  # Raising it expands the existing volumes. They never shrink.
  size: 10Gi
  # The default is the cluster's own.
  storageClass: ""

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

tls:
  # With false, the nodes run with `insecure`: use it in a service mesh. Clients still need tokens.
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. Without one, a job makes an authority and a certificate for ten years, under the
  # release's full name with "-tls".
  existingSecret: ""
  # Further DNS names for the certificate, such as that of a load balancer. A change reissues it.
  names: []
  # Any new text, such as today's date, renews the chart's own certificate and CA for ten years.
  renewal: ""
  # Confirms that clients trust the new CA, if the key of the old one is not there (docs/guides/kubernetes.md#replacing-the-ca).
  replaceCA: false
  # Lets cert-manager make and renew the secret. Nodes trust every certificate of the issuer, so it must have its own authority.
  certManager:
    enabled: false
    issuerRef: {kind: Issuer, name: rondo-authority}

service:
  type: ClusterIP
  annotations: {}

ingress:
  enabled: false
  className: ""
  hosts: []
  # Secret with the certificate for these hosts.
  tlsSecret: ""
  # With tls.enabled, the controller must speak HTTPS to the pods. See docs/guides/kubernetes.md#ingress.
  annotations: {}

# The account of the nodes. The default name is the release's full name.
serviceAccount: {create: true, name: "", annotations: {}}

# For the Prometheus operator: scrapes every node, and loads the alert rules of docs/guides/alerts.md.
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
  # With a service of the type LoadBalancer or NodePort, the default admits every address. Add an ipBlock to limit that.
  clients:
    - namespaceSelector: {}
  # Who else may use the peer port: the nodes of other regions.
  peers: []

# The default spreads the pods over machines and zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Replaces fields in the securityContext of all pods. By default, runAsUser, runAsGroup and fsGroup are 65532, and OpenShift
# assigns its own. Choose the user before you install: a node refuses the volume of another one.
podSecurityContext: {}
podAnnotations: {}
podLabels: {}
# For all objects and pods.
commonLabels: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
# The time in which a pod that is scaled down must hand over its data, and the longest that a restart waits for other pods.
terminationGracePeriodSeconds: 3600
# For the pods of the hooks and of the backup, for example to keep a sidecar out.
jobs: {podAnnotations: {}, podLabels: {}}

# The namespace of all objects, if it is not the release's. It must exist, and cannot be changed after the installation.
namespaceOverride: ""
# Changes to any rendered object, by "Kind" or "Kind/name" (docs/guides/kubernetes.md#patching-objects). Example:
# {Service/rondo: {spec: {ports: [{name: client, nodePort: 30700}]}}}
patches: {}

# Copies the cluster to S3 or to a volume (docs/guides/backup.md).
backup:
  enabled: false
  schedule: "30 * * * *"
  destination: s3://my-bucket/rondo
  # A PersistentVolumeClaim to use instead of the destination. It is mounted at /backups, with a folder for each release's full name.
  existingClaim: ""
  keep: 48
  # Whether the Job fails if its backup is not consistent. Backups are consistent without this, unless nodes fail.
  holdTransactions: false
  # Public keys of age to which the backups are encrypted.
  encryptTo: []
  # Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, and for other stores AWS_ENDPOINT_URL. The default is the
  # release's full name with "-backup". It also needs RONDO_TOKEN, unless `tokens` has {backup: {scopes: [backup]}}.
  existingSecret: ""
  # An account of its own, for example for a role at a cloud.
  serviceAccount: {create: false, name: "", annotations: {}}

# For `kubectl create job --from=cronjob/rondo-restore`. These values start no restore. The job has the backup's credentials and volume.
restore:
  # The default is where this release's backups go.
  source: ""
  # Further arguments of `rondo restore`. Example: [--bucket, carts, --at, 2h ago]
  args: []
  # For encrypted backups: a secret whose key "identity" is the private key.
  identitySecret: ""
  # After the loss of a cluster: follows the restore with `rondo backup --take-over`.
  takeOver: false
