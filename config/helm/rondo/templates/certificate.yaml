{{- include "rondo.objects" (list . "rondo.certificate.yaml") }}
{{- define "rondo.certificate.yaml" }}
{{- $name := include "rondo.name" . }}
{{- if and .Values.tls.enabled .Values.tls.certManager.enabled }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
spec:
  secretName: {{ include "rondo.tlsSecret" . }}
  issuerRef: {{- toYaml .Values.tls.certManager.issuerRef | nindent 4 }}
  usages: [digital signature, server auth, client auth]
  dnsNames: {{- include "rondo.dnsNames" . | splitList "," | toYaml | nindent 4 }}
{{- end }}
{{- end }}
