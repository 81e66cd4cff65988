{{- include "rondo.objects" (list . "rondo.backup.yaml") }}
{{- define "rondo.backup.yaml" }}
{{- $name := include "rondo.name" . }}
{{- $account := .Values.backup.serviceAccount | default dict }}
{{- $accountName := $account.name | default ($account.create | default false | ternary (printf "%s-backup" $name) "") }}
{{- if and $account.annotations (not $account.create) }}{{ fail "backup.serviceAccount.annotations: they need create=true" }}{{ end }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $accountName }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  annotations: {{- $account.annotations | default dict | toYaml | nindent 4 }}
---
{{- end }}
# Copies the cluster to S3 (docs/guides/backup.md).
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
  # Two backups must not write to one place. The next one continues a backup that was interrupted.
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata: {{- include "rondo.jobPod" (list . "backup") | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- with $accountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
          {{- with index $.Values $field }}
          {{ $field }}: {{ toJson . }}
          {{- end }}
          {{- end }}
          # fsGroup can read the certificate.
          securityContext: {{ include "rondo.security" (list . (.Values.tls.enabled | ternary (dict "fsGroup" 65532) dict)) }}
          containers:
            - name: rondo
              image: {{ include "rondo.image" . }}
              args: [backup, {{ .Values.backup.destination | quote }}, --since, latest, --keep, {{ .Values.backup.keep | quote }}
                {{- if .Values.backup.holdTransactions }}, --hold-transactions{{ end }}
                {{- range .Values.backup.encryptTo }}, --encrypt-to, {{ quote . }}{{ end }}]
              env:
                # The service leads to any node that is ready.
                - name: RONDO_ENDPOINT
                  value: {{ .Values.tls.enabled | ternary "https" "http" }}://{{ $name }}:7700
                {{- if .Values.tls.enabled }}
                - name: RONDO_CA_FILE
                  value: /etc/rondo-tls/ca.crt
                {{- end }}
                {{- $token := get (.Values.tokens | default dict) "backup" | default dict }}
                {{- if and $token (not $token.revoked) }}
                - name: RONDO_TOKEN
                  valueFrom:
                    secretKeyRef: {name: {{ $token.existingSecret | default (printf "%s-token-backup" $name) }}, key: token}
                {{- end }}
              envFrom:
                - secretRef: {name: {{ .Values.backup.existingSecret | default (printf "%s-backup" $name) }}}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              {{- if .Values.tls.enabled }}
              volumeMounts:
                - {name: tls, mountPath: /etc/rondo-tls, readOnly: true}
              {{- end }}
          {{- if .Values.tls.enabled }}
          volumes:
            - name: tls
              secret:
                secretName: {{ include "rondo.tlsSecret" . }}
                defaultMode: 288
                # Clients need only the authority.
                items: [{key: ca.crt, path: ca.crt}]
          {{- end }}
{{- end }}
