# Lets the nodes speak TLS with clients and with each other. (cd config/k8s && kustomize edit add component tls)
# The secret `rondo-tls` has the keys tls.crt, tls.key and ca.crt, as cert-manager makes it (docs/guides/kubernetes.md).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  - path: backup.yaml
    target: {kind: CronJob, name: rondo-(backup|restore)}
