{{- include "rondo.objects" (list . "rondo.services.yaml") }}
{{- define "rondo.services.yaml" }}
# The address for clients. It leads to any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: {{- include "rondo.selector" . | nindent 4 }}
  ports:
    - name: client
      port: 7700
      targetPort: client
      {{- /* For ingress controllers. Some load balancers would change their health checks because of it. */}}
      {{- if and (.Values.ingress).enabled .Values.tls.enabled (ne .Values.service.type "LoadBalancer") }}
      appProtocol: https
      {{- end }}
---
# The DNS names of the pods. They resolve before a pod is ready, because nodes must find each other to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "rondo.name" . }}-headless
  labels:
    {{- include "rondo.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "rondo.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7700, targetPort: client}
    - {name: peer, port: 7701, targetPort: peer}
{{- end }}
