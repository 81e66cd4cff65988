# A template that never runs by itself: kubectl create job --from=cronjob/rondo-restore restore
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rondo-restore
  labels: {app.kubernetes.io/name: rondo-backup}
spec:
  suspend: true
  # February 31, in case someone resumes all CronJobs.
  schedule: "0 0 31 2 *"
  jobTemplate:
    spec:
      backoffLimit: 0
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
              args: [restore, "s3://my-bucket/rondo"]
              env:
                # The service leads to any node that is ready.
                - name: RONDO_ENDPOINT
                  value: http://rondo:7700
                - name: RONDO_TOKEN
                  valueFrom: {secretKeyRef: {name: rondo, key: admin-token}}
              envFrom:
                - secretRef: {name: rondo-backup}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
