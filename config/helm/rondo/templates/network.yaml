{{- include "rondo.objects" (list . "rondo.network.yaml") }}
{{- define "rondo.network.yaml" }}
{{- if .Values.networkPolicy.enabled }}
# Only nodes may connect to the peer port. All networks that enforce policies let the kubelet's probes through.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "rondo.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "rondo.selector" . | nindent 14 }}
      ports:
        - {port: peer}
        - {port: client}
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ include "rondo.name" . }}-backup}
        {{- if not (has (dict "namespaceSelector" dict) (.Values.networkPolicy.clients | default list)) }}
        - podSelector:
            matchLabels: {app.kubernetes.io/name: {{ include "rondo.name" . }}-job}
        {{- end }}
      ports:
        - {port: client}
    {{- with .Values.networkPolicy.clients }}
    {{- /* The clients of a load balancer or a node port are no pods. An empty list admits every address. */}}
    {{- $isOpen := and (ne $.Values.service.type "ClusterIP") (deepEqual . (list (dict "namespaceSelector" dict))) }}
    - from: {{- $isOpen | ternary list . | toYaml | nindent 8 }}
      ports:
        - {port: client}
    {{- end }}
    {{- with .Values.networkPolicy.peers }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - {port: peer}
    {{- end }}
{{- end }}
{{- end }}
