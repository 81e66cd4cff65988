{{- include "rondo.objects" (list . "rondo.ingress.yaml") }}
{{- define "rondo.ingress.yaml" }}
{{- if (.Values.ingress).enabled }}
{{- $ingress := .Values.ingress }}
{{- if not $ingress.hosts }}{{ fail "ingress.hosts: at least one host is required" }}{{ end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  {{- /* These are for ingress-nginx, which can have any class name. Other controllers ignore them. */}}
  {{- $protocol := dict "nginx.ingress.kubernetes.io/backend-protocol" (.Values.tls.enabled | ternary "HTTPS" "HTTP") }}
  {{- /* The largest batch. The default of 1 MiB would refuse large values. */}}
  {{- $size := dict "nginx.ingress.kubernetes.io/proxy-body-size" "64m" }}
  annotations: {{ merge dict ($ingress.annotations | default dict) $protocol $size | toJson }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls: [{secretName: {{ . }}, hosts: {{ toJson $ingress.hosts }}}]
  {{- end }}
  rules:
    {{- range $ingress.hosts }}
    - host: {{ quote . }}
      http:
        paths: [{path: /, pathType: Prefix, backend: {service: {name: {{ include "rondo.name" $ }}, port: {name: client}}}}]
    {{- end }}
{{- end }}
{{- end }}
