# With the default values, the chart renders config/k8s with its tls component. See docs/guides/kubernetes.md for both.
# Below, <full name> is the release's full name, which is also the name of the StatefulSet.

# Number of nodes. Change it to scale the cluster: new nodes join, and departing nodes hand over their data.
replicaCount: 3
# Number of nodes that bootstrap the cluster. Defaults to replicaCount at installation, up to 3. Scaling changes neither
# this value nor the replication factor. With `helm template`, set it explicitly.
founders:

# The region of these nodes, if the cluster spans data centres with one release in each (docs/guides/kubernetes.md#regions).
region: ""
# Peer addresses (host:port) of another release. If set, this release joins that cluster instead of bootstrapping one,
# and needs the other release's secrets.
join: []
# The DNS domain of this Kubernetes cluster. Set it if nodes in another Kubernetes cluster must resolve these pods' names.
clusterDomain: ""

# Lets a HorizontalPodAutoscaler set the number of nodes instead of replicaCount.
autoscaling:
  enabled: false
  # The cluster also never shrinks below any bucket's replication factor (N).
  minReplicas: 3
  maxReplicas: 9
  # Percentage of resources.requests.cpu. Defaults to 60 if neither target is set.
  targetCPUUtilizationPercentage:
  # Per pod. Requires a metrics adapter that provides rondo_http_requests_per_second.
  targetRequestsPerSecond:
  # How long the load must stay high or low before the cluster scales. Every scaling step moves data.
  scaleUpAfterSeconds: 60
  scaleDownAfterSeconds: 600

# Bucket properties, applied after every install, upgrade and rollback. Example: {locks: {mode: linearizable}, sessions: {ttl: 3600}}
buckets: {}
# Access tokens. Example: {app: {scopes: [read, write], buckets: ["app-*"]}}. This token is stored under the key "token" in
# the Secret <full name>-token-app, or in the token's existingSecret. To revoke a token, set `revoked: true`.
tokens: {}

image:
  repository: rondo
  # Defaults to the chart's appVersion. In a values file, quote tags such as 1.10 or 007, or YAML parses them as numbers.
  tag: ""
  # Pins the image by digest (sha256:…). The digest takes precedence over the tag, so change both when you upgrade.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Node settings, as in rondo.toml (docs/reference/settings.md). Example: {n: 5, disk: {hint_bytes: 1073741824}}
# Before you start a pod from a volume snapshot, list the pod here with a new label: {restored: ["rondo-1:2026-05-17"]}
config:
  log: {format: json}
  # The network policy below limits who can connect. Clients also need a token, but Prometheus does not.
  require_tokens: true
  public_metrics: true

# Name of a Secret with the keys "secret" (shared by all nodes) and "admin-token" (an access token with full access),
# each at least 16 bytes long. If unset, a job generates both once.
existingSecret: ""

persistence:
  # Increasing the size expands existing volumes. Volumes never shrink.
  size: 10Gi
  # Defaults to the Kubernetes cluster's default storage class.
  storageClass: ""

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

tls:
  # If false, the nodes run with `insecure`, for use in a service mesh. Clients still need tokens.
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. If unset, a job creates a CA and a certificate, valid for ten years,
  # in the Secret <full name>-tls.
  existingSecret: ""
  # Additional DNS names for the certificate, such as a load balancer's. Changing them reissues the certificate.
  names: []
  # Set this to any new value, such as today's date, to renew the chart-generated certificate and CA for ten years.
  renewal: ""
  # Confirms that clients trust the new CA. Needed if the old CA's key is missing (docs/guides/kubernetes.md#replacing-the-ca).
  replaceCA: false
  # Lets cert-manager create and renew the Secret. Nodes trust every certificate from the issuer, so give it a dedicated CA.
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

# The nodes' service account. Its name defaults to the release's full name.
serviceAccount: {create: true, name: "", annotations: {}}

# For the Prometheus operator: scrapes every node and loads the alert rules (docs/guides/alerts.md).
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}

# Publishes the dashboard as a ConfigMap for Grafana's sidecar.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}

podDisruptionBudget:
  enabled: true
  # How many pods may be evicted at a time. The default preserves a quorum: 1 with three replicas per key,
  # 0 with one or two. With 0, `kubectl drain` blocks until you set this to 1 and accept that requests will fail.
  maxUnavailable:

networkPolicy:
  enabled: true
  # Who may connect to the client port. Defaults to every pod in the Kubernetes cluster, including an ingress and Prometheus.
  # With a LoadBalancer or NodePort service, the default allows every address. Add an ipBlock to restrict access.
  clients:
    - namespaceSelector: {}
  # Who else may connect to the peer port, such as the nodes in other regions.
  peers: []

# By default, pods are spread across machines and zones.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Overrides fields in the securityContext of all pods. runAsUser, runAsGroup and fsGroup default to 65532; OpenShift
# assigns its own IDs. Choose the user before you install, because a node rejects a volume that another user owns.
podSecurityContext: {}
podAnnotations: {}
podLabels: {}
# Labels added to all objects and pods.
commonLabels: {}
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
# How long a pod has to hand over its data on scale-down. Also limits how long a restarting pod waits for other pods.
terminationGracePeriodSeconds: 3600
# Annotations and labels for the hook and backup pods, for example to disable sidecar injection.
jobs: {podAnnotations: {}, podLabels: {}}

# Namespace for all objects, if different from the release's. It must already exist and cannot be changed after installation.
namespaceOverride: ""
# Patches for any rendered object, keyed by "Kind" or "Kind/name" (docs/guides/kubernetes.md#patching-objects). Example:
# {Service/rondo: {spec: {ports: [{name: client, nodePort: 30700}]}}}
patches: {}

# Backs up the cluster to S3 or to a volume (docs/guides/backup.md).
backup:
  enabled: false
  schedule: "30 * * * *"
  destination: s3://my-bucket/rondo
  # A PersistentVolumeClaim to use instead of the destination. It is mounted at /backups, and backups go to /backups/<full name>.
  existingClaim: ""
  keep: 48
  # If true, the Job fails when its backup is not consistent. Even without this, backups are consistent unless nodes fail.
  holdTransactions: false
  # The age public keys to encrypt backups to.
  encryptTo: []
  # Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, for other S3 providers, AWS_ENDPOINT_URL. Defaults to
  # <full name>-backup. It must also contain RONDO_TOKEN, unless `tokens` includes {backup: {scopes: [backup]}}.
  existingSecret: ""
  # A separate service account for backups, for example to assume a cloud IAM role.
  serviceAccount: {create: false, name: "", annotations: {}}

# Used by `kubectl create job --from=cronjob/rondo-restore`. Setting these values does not start a restore.
# The job uses the same credentials and volume as the backup.
restore:
  # Defaults to this release's backup location.
  source: ""
  # Additional arguments for `rondo restore`. Example: [--bucket, carts, --at, 2h ago]
  args: []
  # For encrypted backups: a Secret that holds the private key under "identity".
  identitySecret: ""
  # Runs `rondo backup --take-over` after the restore. Use it when you replace a lost cluster.
  takeOver: false
