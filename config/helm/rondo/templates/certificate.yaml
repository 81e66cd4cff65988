{{- $name := include "rondo.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $pods := printf "*.%s-headless.%s.svc" $name .Release.Namespace }}
{{- $names := list "localhost" $name $service (printf "%s.svc" $service) (printf "%s.svc.cluster.local" $service) $pods }}
{{- $names = concat $names (.Values.tls.names | default list) }}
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
  dnsNames: {{- toYaml $names | nindent 4 }}
{{- else if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- /* Upgrades keep what is there. The key of the authority is stored nowhere, so it signs no second certificate. */}}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (include "rondo.tlsSecret" .)).data }}
{{- if not $data }}
{{- $authority := genCA (printf "%s authority" $name) 3650 }}
{{- $own := genSignedCert $name nil $names 3650 $authority }}
{{- $data = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "rondo.tlsSecret" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
  # Clients trust its authority, so it outlives the release.
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
