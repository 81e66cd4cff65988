apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rondo
  labels: {app.kubernetes.io/name: rondo}
spec:
  serviceName: rondo-headless
  # The nodes that found the cluster, as in RONDO_BOOTSTRAP_EXPECT and RONDO_SEEDS below. To change their number later,
  # change only this one (docs/guides/kubernetes.md).
  replicas: 3
  # All pods start at once, the first time and after a loss of the whole cluster: nodes need each other to become ready.
  podManagementPolicy: Parallel
  # Updates replace one pod at a time. A pod is ready when the other nodes reach it. Services need a few more seconds to
  # send clients to it.
  # With `rollingUpdate` present, a broken pod that is deleted ahead of its turn gets the new template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: 5
  # The volumes hold the data. They are only deleted by hand.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: rondo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: rondo}
    spec:
      # A node reads this StatefulSet (account.yaml).
      serviceAccountName: rondo
      automountServiceAccountToken: true
      # Service links would add variables that begin with RONDO_.
      enableServiceLinks: false
      # A node keeps running until it has handed over its data, or until the cluster can spare it for a restart. A restart needs only preStop, and a drain of
      # up to 30 s.
      terminationGracePeriodSeconds: 3600
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # The group that can read the volume and the secret.
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # A quorum survives the loss of one machine, and of one zone if there are three.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # A machine that is being drained does not count, so that with three machines its pod has a place.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: rondo}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: rondo}
      containers:
        - name: rondo
          image: rondo
          args: [server]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KUBERNETES_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: RONDO_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The label of the pod, not of the machine. Kubernetes 1.35 and newer copy it from the machine. Before that,
            # the pod needs a label of its own (docs/guides/kubernetes.md). Without a label the variable is empty, which counts
            # as not set.
            - name: RONDO_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Names that do not change. A pod that restarts has a new address, and tells it to the other nodes.
            - name: RONDO_ADVERTISE
              value: $(RONDO_NAME).rondo-headless.$(POD_NAMESPACE).svc:7701
            - name: RONDO_ADVERTISE_CLIENT
              value: $(RONDO_NAME).rondo-headless.$(POD_NAMESPACE).svc:7700
            - name: RONDO_SEEDS
              value: >-
                rondo-0.rondo-headless.$(POD_NAMESPACE).svc:7701,rondo-1.rondo-headless.$(POD_NAMESPACE).svc:7701,rondo-2.rondo-headless.$(POD_NAMESPACE).svc:7701
            - name: RONDO_BOOTSTRAP_EXPECT
              value: "3"
            - name: RONDO_CLUSTER_SECRET_FILE
              value: /etc/rondo/secret
            - name: RONDO_ADMIN_TOKEN_FILE
              value: /etc/rondo/admin-token
            # Without certificates there is no TLS, but clients need access tokens. network.yaml limits who may connect.
            - name: RONDO_INSECURE
              value: "true"
            - name: RONDO_REQUIRE_TOKENS
              value: "true"
            # Prometheus needs no token.
            - name: RONDO_PUBLIC_METRICS
              value: "true"
            - name: RONDO_LOG__FORMAT
              value: json
            # Clients connect again, so that new pods get their share.
            - name: RONDO_LIMITS__CONNECTION_AGE_MS
              value: "30000"
          ports:
            - {name: client, containerPort: 7700}
            - {name: peer, containerPort: 7701}
          # The replay of the log after a crash may take minutes. The other two probes start after it.
          startupProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
            # A process that hangs is not asked to leave, so it is killed soon.
            terminationGracePeriodSeconds: 60
          # Checks only the process. Neither load nor other nodes may cause a restart.
          livenessProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # The node is a member, has its data and is not cut off. It stays ready when other nodes fail.
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Services stop sending clients to this pod before the drain starts.
            preStop: {sleep: {seconds: 5}}
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rondo}
            - {name: secret, mountPath: /etc/rondo, readOnly: true}
      volumes:
        - name: secret
          # 0440, for root and the group. A node refuses a secret that others can read.
          secret: {secretName: rondo, defaultMode: 288}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
