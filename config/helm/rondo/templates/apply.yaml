{{- if or .Values.buckets .Values.tokens }}
{{- $name := include "rondo.name" . }}
{{- $sources := list (dict "configMap" (dict "name" (printf "%s-apply" $name))) }}
{{- $tokens := dict }}
{{- range $token, $rights := .Values.tokens }}
{{- $file := printf "tokens/%s" $token }}
{{- $_ := set $tokens $token (omit $rights "existingSecret" | merge (dict "token_file" $file)) }}
{{- if not $rights.revoked }}
{{- $secret := $rights.existingSecret | default (printf "%s-token-%s" $name $token) }}
{{- $sources = append $sources (dict "secret" (dict "name" $secret "items" (list (dict "key" "token" "path" $file)))) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-apply
  labels: {{- include "rondo.labels" . | nindent 4 }}
data:
  apply.json: {{ dict "buckets" (.Values.buckets | default dict) "tokens" $tokens | toJson | quote }}
---
{{ include "rondo.job" (dict "root" . "name" "apply" "hook" "post-install,post-upgrade" "sources" $sources "args" (list "apply" "/etc/rondo/apply.json")) }}
{{- end }}
