# Copies the cluster to S3 every hour (docs/guides/backup.md). It is suspended until you have set the bucket below, and created
# the secret with the keys: RONDO_TOKEN, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, and for other stores
# AWS_ENDPOINT_URL. The token needs only the scope `backup`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rondo-backup
  labels: {app.kubernetes.io/name: rondo-backup}
spec:
  # Change it here. The next `kubectl apply` would undo a change in the cluster.
  suspend: true
  schedule: "30 * * * *"
  # A job whose pod cannot start never ends, so Forbid would skip all later backups. The new job resumes an unfinished backup.
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels: {app.kubernetes.io/name: rondo-backup}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          # Service links would add variables that begin with RONDO_.
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: rondo
              image: rondo
              args: [backup, "s3://my-bucket/rondo", --since, latest, --keep, "48"]
              env:
                # The service leads to any node that is ready.
                - name: RONDO_ENDPOINT
                  value: http://rondo:7700
              envFrom:
                - secretRef: {name: rondo-backup}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
