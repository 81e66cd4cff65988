{{- include "rondo.objects" (list . "rondo.statefulset.yaml") }}
{{- define "rondo.statefulset.yaml" }}
{{- include "rondo.check" . }}
{{- $name := include "rondo.name" . }}
{{- $scheme := .Values.tls.enabled | ternary "HTTPS" "HTTP" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  {{- $replicas := include "rondo.replicas" . }}
  {{- if not $replicas }}
  annotations: {rondo/replicas: autoscaler}
  {{- end }}
spec:
  serviceName: {{ $name }}-headless
  {{- with $replicas }}
  replicas: {{ . }}
  {{- end }}
  # All pods start at once, the first time and after a loss of the whole cluster: nodes need each other to become ready.
  podManagementPolicy: Parallel
  # Updates replace one pod at a time.
  # With `rollingUpdate` present, a broken pod that is deleted ahead of its turn gets the new template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  minReadySeconds: 5
  # The volumes hold the data. They are only deleted by hand.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  {{- if or $replicas (not (include "rondo.needsHook" .)) }}
  selector:
    matchLabels: {{- include "rondo.selector" . | nindent 6 }}
  {{- end }}
  template:
    metadata:
      labels: {{- merge (include "rondo.selector" . | fromYaml) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "rondo.account" . }}
      automountServiceAccountToken: true
      # Service links would add variables that begin with RONDO_.
      enableServiceLinks: false
      # A node keeps running until it has handed over its data, or until the cluster can spare it for a restart.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 3600 | int }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      # fsGroup can read the volume and the secrets.
      securityContext: {{ include "rondo.security" (list . (dict "fsGroup" 65532 "fsGroupChangePolicy" "OnRootMismatch")) }}
      topologySpreadConstraints:
        {{- if .Values.topologySpreadConstraints }}
        {{- toYaml .Values.topologySpreadConstraints | nindent 8 }}
        {{- else }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # A machine that is being drained does not count, so that with three machines its pod has a place.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{- include "rondo.selector" . | nindent 14 }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "rondo.selector" . | nindent 14 }}
        {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: rondo
          image: {{ include "rondo.image" . }}
          {{- if ne .Values.image.pullPolicy "IfNotPresent" }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- end }}
          args: [server]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: KUBERNETES_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: RONDO_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: RONDO_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Names that do not change. A pod that restarts has a new address, and tells it to the other nodes.
            - name: RONDO_ADVERTISE
              value: $(RONDO_NAME).{{ $name }}-headless.$(POD_NAMESPACE).{{ include "rondo.domain" . }}:7701
            - name: RONDO_ADVERTISE_CLIENT
              value: $(RONDO_NAME).{{ $name }}-headless.$(POD_NAMESPACE).{{ include "rondo.domain" . }}:7700
            - name: RONDO_SEEDS
              value: {{ include "rondo.seeds" . | quote }}
            {{- with .Values.region }}
            - name: RONDO_REGION
              value: {{ quote . }}
            {{- end }}
            {{- if not .Values.join }}
            - name: RONDO_BOOTSTRAP_EXPECT
              value: {{ include "rondo.founders" . | quote }}
            {{- end }}
            - name: RONDO_CLUSTER_SECRET_FILE
              value: /etc/rondo/secret
            - name: RONDO_ADMIN_TOKEN_FILE
              value: /etc/rondo/admin-token
            - name: RONDO_INSECURE
              value: {{ or (not .Values.tls.enabled) (eq (toString .Values.config.peer_tls_optional) "true") | quote }}
            {{- if and (not .Values.config.n) (not .Values.join) (lt (int (include "rondo.n" .)) 3) }}
            - name: RONDO_N
              value: {{ include "rondo.n" . | quote }}
            {{- end }}
            {{- if .Values.tls.enabled }}
            - name: RONDO_TLS_CERT_FILE
              value: /etc/rondo-tls/tls.crt
            - name: RONDO_TLS_KEY_FILE
              value: /etc/rondo-tls/tls.key
            - name: RONDO_TLS_CA_FILE
              value: /etc/rondo-tls/ca.crt
            # For commands in the pod.
            - name: RONDO_ENDPOINT
              value: https://localhost:7700
            - name: RONDO_CA_FILE
              value: /etc/rondo-tls/ca.crt
            {{- end }}
            {{- include "rondo.settings" (list "RONDO_" .Values.config) | trim | nindent 12 }}
            {{- if not (hasKey (.Values.config.limits | default dict) "connection_age_ms") }}
            # Clients connect again, so that new pods get their share.
            - name: RONDO_LIMITS__CONNECTION_AGE_MS
              value: "30000"
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: client, containerPort: 7700}
            - {name: peer, containerPort: 7701}
          # The replay of the log after a crash may take minutes. The other two probes start after it.
          startupProbe:
            httpGet: {path: /livez, port: client{{ if .Values.tls.enabled }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
            terminationGracePeriodSeconds: 60
          # Checks only the process. Neither load nor other nodes may cause a restart.
          livenessProbe:
            httpGet: {path: /livez, port: client{{ if .Values.tls.enabled }}, scheme: HTTPS{{ end }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # The node is a member, has its data and is not cut off. It stays ready when other nodes fail.
          readinessProbe:
            httpGet: {path: /readyz, port: client{{ if .Values.tls.enabled }}, scheme: HTTPS{{ end }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # Services stop sending clients to this pod before the drain starts.
            preStop: {sleep: {seconds: 5}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/rondo}
            - {name: secret, mountPath: /etc/rondo, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/rondo-tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: secret
          # 0440, for root and the group. A node refuses a secret that others can read.
          secret: {secretName: {{ include "rondo.secret" . }}, defaultMode: 288}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "rondo.tlsSecret" . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ include "rondo.value" .Values.persistence.size }}}}
{{- end }}
