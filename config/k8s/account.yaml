# Nodes read their StatefulSet, and fill the ConfigMaps of state.yaml. The pods have no other rights at the API server.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: rondo
  labels: {app.kubernetes.io/name: rondo}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: rondo
  labels: {app.kubernetes.io/name: rondo}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [rondo]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [rondo-state, rondo-ca]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: rondo
  labels: {app.kubernetes.io/name: rondo}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: rondo}
subjects:
  # An account of the binding's own namespace.
  - {kind: ServiceAccount, name: rondo}
