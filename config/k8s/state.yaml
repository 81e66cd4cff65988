# The nodes fill these: the first with the id and the N of their cluster, the second with the certificate of their authority.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rondo-state
  labels: {app.kubernetes.io/name: rondo}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: rondo-ca
  labels: {app.kubernetes.io/name: rondo}
