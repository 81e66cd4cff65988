{{- include "rondo.objects" (list . "rondo.monitor.yaml") }}
{{- define "rondo.monitor.yaml" }}
{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "rondo.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "rondo.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The service that leads to every pod, also to those that are not ready.
  selector:
    matchLabels:
      {{- include "rondo.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    - port: client
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- if .Values.tls.enabled }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca: {secret: {name: {{ include "rondo.tlsSecret" . }}, key: ca.crt}}
      {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "rondo.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
# Grafana's sidecar finds it by this label.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "rondo.name" . }}-dashboard
  labels:
    {{- include "rondo.labels" . | nindent 4 }}
    {{- toYaml .Values.dashboard.labels | nindent 4 }}
data:
  rondo.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
{{- end }}
