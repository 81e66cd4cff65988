# Keeps the backups on the PersistentVolumeClaim rondo-backups, which you create, instead of S3.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: {kind: CronJob, name: rondo-(backup|restore)}
    patch: |
      - {op: replace, path: /spec/jobTemplate/spec/template/spec/containers/0/args/1, value: /backups/rondo}
      - {op: add, path: /spec/jobTemplate/spec/template/spec/containers/0/envFrom/0/secretRef/optional, value: true}
  - target: {kind: CronJob, name: rondo-(backup|restore)}
    patch: |
      apiVersion: batch/v1
      kind: CronJob
      metadata: {name: rondo-backup}
      spec:
        jobTemplate:
          spec:
            template:
              spec:
                securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
                containers:
                  - name: rondo
                    volumeMounts: [{name: backups, mountPath: /backups}]
                volumes:
                  - {name: backups, persistentVolumeClaim: {claimName: rondo-backups}}
