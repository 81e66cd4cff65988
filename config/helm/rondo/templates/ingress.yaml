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
  {{- $annotations := $ingress.annotations | default dict | deepCopy }}
  {{- /* Charts before 0.5.0 annotated every Ingress for ingress-nginx. An existing one may depend on that. */}}
  {{- $existing := lookup "networking.k8s.io/v1" "Ingress" (include "rondo.namespace" .) (include "rondo.name" .) }}
  {{- $protocol := "nginx.ingress.kubernetes.io/backend-protocol" }}
  {{- if or (list $ingress.className $annotations | toJson | contains "nginx") (dig "metadata" "annotations" $protocol "" $existing) }}
  {{- /* The largest batch. The default of 1 MiB would refuse large values. */}}
  {{- $_ := merge $annotations (dict $protocol (.Values.tls.enabled | ternary "HTTPS" "HTTP") "nginx.ingress.kubernetes.io/proxy-body-size" "64m") }}
  {{- end }}
  annotations: {{ toJson $annotations }}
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
