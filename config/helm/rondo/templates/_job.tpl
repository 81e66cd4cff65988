{{/* The metadata of a job's pod. Takes a list: the root, and the end of its name. */}}
{{- define "rondo.jobPod" -}}
{{- $root := first . }}
{{- $own := dict "app.kubernetes.io/name" (printf "%s-%s" (include "rondo.name" $root) (last .)) -}}
labels: {{ merge $own (($root.Values.jobs).podLabels | default dict) ($root.Values.commonLabels | default dict) | toJson }}
{{- with ($root.Values.jobs).podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* A hook that runs one command. Takes a map: root, name, hook, args, and either the account with which it asks the API
server, or the sources of further files in /etc/rondo for a client of the nodes. Without a hook, it is an ordinary job of this revision.
Newer options go into the map `env`, which an older image ignores. */}}
{{- define "rondo.job" -}}
{{- $values := .root.Values }}
{{- $name := include "rondo.name" .root -}}
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so for `kubectl apply` other values make another one.
  {{- $inputs := list $values .root.Chart.Version }}
  {{- if not .hook }}{{ $inputs = append $inputs .root.Release.Revision }}{{ end }}
  name: {{ $name }}-{{ .name }}-{{ toJson $inputs | sha256sum | trunc 8 }}
  labels: {{- include "rondo.labels" .root | nindent 4 }}
  {{- if .hook }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
  {{- end }}
spec:
  {{- if .hook }}
  ttlSecondsAfterFinished: 600
  # Without a deadline, a job whose image cannot be pulled would never finish, and never be removed.
  activeDeadlineSeconds: 86400
  {{- /* While TLS is being turned off, a client exits with 1 if it reaches a pod that still has it. */}}
  {{- $mayHaveTls := or (contains "rollback" .hook) (hasKey (include "rondo.running" .root | fromJson) "RONDO_TLS_CA_FILE") }}
  {{- $meetsTls := and (not .account) (not $values.tls.enabled) $mayHaveTls }}
  # Exit codes that another attempt would give again.
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [{{ if not $meetsTls }}1, {{ end }}2, 6]}}]
  {{- else }}
  # It starts with the rollout, even with --wait, so any refusal may be temporary.
  backoffLimit: 10
  ttlSecondsAfterFinished: 604800
  {{- end }}
  template:
    metadata: {{- include "rondo.jobPod" (list .root "job") | nindent 6 }}
    spec: {{- include "rondo.commandPod" . | nindent 6 }}
{{- end }}

{{/* The same with an account that exists only while it runs. The map has the account's rules in place of its name. */}}
{{- define "rondo.jobWithRights" -}}
{{- $account := printf "%s-%s" (include "rondo.name" .root) .name }}
{{- $annotations := dict "helm.sh/hook" .hook "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "name" $account "labels" (include "rondo.labels" .root | fromYaml) "annotations" $annotations | toYaml | nindent 2 -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
rules: {{ toJson .rules }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}}]
---
{{ include "rondo.job" (set . "account" $account) }}
{{- end }}

{{/* The spec of a pod that runs one command. Takes the map of "rondo.job". */}}
{{- define "rondo.commandPod" -}}
{{- $values := .root.Values }}
{{- $name := include "rondo.name" .root -}}
restartPolicy: Never
enableServiceLinks: false
automountServiceAccountToken: {{ hasKey . "account" }}
{{- with .account }}
serviceAccountName: {{ . }}
{{- end }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with index $values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
securityContext: {{ include "rondo.security" (list .root (dict "fsGroup" 65532)) }}
containers:
  - name: rondo
    image: {{ include "rondo.image" .root }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    args: {{ toJson .args }}
    resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {cpu: 500m, memory: 256Mi}}
    securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
    {{- if or .env (not .account) }}
    env:
    {{- end }}
      {{- range $variable, $value := .env }}
      - {name: {{ $variable }}, value: {{ quote $value }}}
      {{- end }}
{{- if not .account }}
      - {name: RONDO_ENDPOINT, value: "{{ $values.tls.enabled | ternary "https" "http" }}://{{ $name }}:7700"}
      - {name: RONDO_TOKEN_FILE, value: /etc/rondo/admin-token}
      {{- if $values.tls.enabled }}
      - {name: RONDO_CA_FILE, value: /etc/rondo/ca.crt}
      {{- end }}
    volumeMounts: [{name: files, mountPath: /etc/rondo, readOnly: true}]
volumes:
  - name: files
    projected:
      defaultMode: 288
      sources:
        - secret: {name: {{ include "rondo.secret" .root }}, items: [{key: admin-token, path: admin-token}]}
        {{- if $values.tls.enabled }}
        - secret: {name: {{ include "rondo.tlsSecret" .root }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with .sources }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
