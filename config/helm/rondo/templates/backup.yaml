{{- include "rondo.objects" (list . "rondo.backup.yaml") }}
{{- define "rondo.backup.yaml" }}
{{- $name := include "rondo.name" . }}
{{- $account := .Values.backup.serviceAccount | default dict }}
{{- if and $account.annotations (not $account.create) }}{{ fail "backup.serviceAccount.annotations: requires backup.serviceAccount.create=true" }}{{ end }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "rondo.backupAccount" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  annotations: {{- $account.annotations | default dict | toYaml | nindent 4 }}
---
{{- end }}
{{- $place := include "rondo.backupPlace" . }}
{{- $options := list }}
{{- if .Values.backup.holdTransactions }}{{ $options = append $options "--hold-transactions" }}{{ end }}
{{- range .Values.backup.encryptTo }}{{ $options = concat $options (list "--encrypt-to" .) }}{{ end }}
{{- $backup := dict "root" . "args" (concat (list "backup" $place "--since" "latest" "--keep" (include "rondo.value" .Values.backup.keep)) $options) }}
{{- $token := get (.Values.tokens | default dict) "backup" | default dict }}
{{- if and $token (not $token.revoked) }}
{{- $_ := set $backup "token" (dict "name" ($token.existingSecret | default (printf "%s-token-backup" $name)) "key" "token") }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels:
    app.kubernetes.io/name: {{ $name }}-backup
    {{- include "rondo.chart" . | nindent 4 }}
spec:
  suspend: {{ not .Values.backup.enabled }}
  schedule: {{ .Values.backup.schedule | quote }}
  # A job whose pod cannot start never ends, so Forbid would skip all later backups. The new job resumes an unfinished backup.
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 3
      template: {{- include "rondo.backupPod" $backup | nindent 8 }}
---
{{- $wanted := .Values.restore | default dict }}
{{- $source := $wanted.source | default $place }}
{{- $args := concat (list "restore" $source) ($wanted.args | default list) }}
{{- if $wanted.identitySecret }}{{ $args = concat $args (list "--identity" "/etc/rondo-identity/identity") }}{{ end }}
{{- $restore := dict "root" . "args" $args "identity" $wanted.identitySecret "token" (dict "name" (include "rondo.secret" .) "key" "admin-token") }}
{{- if $wanted.takeOver }}
{{- if has "--dry-run" $args }}{{ fail "restore.takeOver: cannot be used with --dry-run, because it would back up a cluster without the restored data" }}{{ end }}
{{- $_ := set $restore "then" (concat (list "backup" $place "--take-over") $options) }}
{{- end }}
# A template for `kubectl create job --from`. A Job in the release would run again after a rollback.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-restore
  labels:
    app.kubernetes.io/name: {{ $name }}-backup
    {{- include "rondo.chart" . | nindent 4 }}
spec:
  suspend: true
  # February 31, in case someone resumes all CronJobs.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      backoffLimit: 0
      template: {{- include "rondo.backupPod" $restore | nindent 8 }}
{{- end }}
