{{/* Where the backups are, as their jobs see it. */}}
{{- define "rondo.backupPlace" -}}
{{ .Values.backup.existingClaim | empty | ternary .Values.backup.destination (printf "/backups/%s" (include "rondo.name" .)) }}
{{- end }}

{{- define "rondo.backupAccount" -}}
{{- $account := .Values.backup.serviceAccount | default dict }}
{{- $account.name | default ($account.create | default false | ternary (printf "%s-backup" (include "rondo.name" .)) "") }}
{{- end }}

{{/* The template of a pod that reaches the nodes and the backups. Takes a map: root, args, and optionally token (a secretKeyRef),
identity (a secret's name) and then (the arguments of a second command, which runs if the first succeeds). */}}
{{- define "rondo.backupPod" -}}
{{- $values := .root.Values }}
{{- $hasVolumes := or $values.tls.enabled $values.backup.existingClaim .identity -}}
metadata: {{- include "rondo.jobPod" (list .root "backup") | nindent 2 }}
spec:
  restartPolicy: Never
  {{- with include "rondo.backupAccount" .root }}
  serviceAccountName: {{ . }}
  {{- end }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with index $values $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  {{- $group := $hasVolumes | empty | ternary dict (dict "fsGroup" 65532) }}
  {{- if $values.backup.existingClaim }}{{ $_ := set $group "fsGroupChangePolicy" "OnRootMismatch" }}{{ end }}
  securityContext: {{ include "rondo.security" (list .root $group) }}
  {{ .then | empty | ternary "containers" "initContainers" }}:
    - name: rondo
      args: {{ toJson .args }}
      {{- include "rondo.backupContainer" . | nindent 6 }}
  {{- if .then }}
  containers:
    - name: {{ first .then }}
      args: {{ toJson .then }}
      {{- include "rondo.backupContainer" . | nindent 6 }}
  {{- end }}
  {{- if $hasVolumes }}
  volumes:
    {{- if $values.tls.enabled }}
    - name: tls
      secret: {secretName: {{ include "rondo.tlsSecret" .root }}, defaultMode: 288, items: [{key: ca.crt, path: ca.crt}]}
    {{- end }}
    {{- with $values.backup.existingClaim }}
    - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
    {{- end }}
    {{- with .identity }}
    - {name: identity, secret: {secretName: {{ quote . }}, defaultMode: 288}}
    {{- end }}
  {{- end }}
{{- end }}

{{- define "rondo.backupContainer" -}}
{{- $values := .root.Values }}
{{- $name := include "rondo.name" .root -}}
image: {{ include "rondo.image" .root }}
{{- if ne $values.image.pullPolicy "IfNotPresent" }}
imagePullPolicy: {{ $values.image.pullPolicy }}
{{- end }}
env:
  - {name: RONDO_ENDPOINT, value: "{{ $values.tls.enabled | ternary "https" "http" }}://{{ $name }}:7700"}
  {{- if $values.tls.enabled }}
  - {name: RONDO_CA_FILE, value: /etc/rondo-tls/ca.crt}
  {{- end }}
  {{- with .token }}
  - {name: RONDO_TOKEN, valueFrom: {secretKeyRef: {{ toJson . }}}}
  {{- end }}
envFrom:
  - secretRef:
      name: {{ $values.backup.existingSecret | default (printf "%s-backup" $name) }}
      {{- if $values.backup.existingClaim }}
      optional: true
      {{- end }}
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- if or $values.tls.enabled $values.backup.existingClaim .identity }}
volumeMounts:
  {{- if $values.tls.enabled }}
  - {name: tls, mountPath: /etc/rondo-tls, readOnly: true}
  {{- end }}
  {{- if $values.backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
  {{- if .identity }}
  - {name: identity, mountPath: /etc/rondo-identity, readOnly: true}
  {{- end }}
{{- end }}
{{- end }}
