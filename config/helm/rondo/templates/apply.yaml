{{- include "rondo.objects" (list . "rondo.apply.yaml") }}
{{- define "rondo.apply.yaml" }}
{{- $canGoBack := include "rondo.canGoBack" . }}
{{- if or .Values.buckets .Values.tokens $canGoBack }}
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
  buckets.json: {{ dict "buckets" (.Values.buckets | default dict) | toJson | quote }}
{{- /* Helm gives a hook five minutes, which is less than an upgrade takes to finish. Other tools can wait. */}}
{{- $env := include "rondo.isLive" . | empty | ternary (dict "CHART_DURING_UPGRADE" "wait") dict }}
{{- if include "rondo.defersBuckets" . }}
{{- $env = dict "CHART_DURING_UPGRADE" "skip" }}
---
{{ include "rondo.job" (dict "root" . "name" "buckets" "hook" "" "sources" (list (first $sources))
  "args" (list "apply" "/etc/rondo/buckets.json") "env" (dict "CHART_DURING_UPGRADE" "wait")) }}
{{- end }}
{{- $args := list "apply" "/etc/rondo/apply.json" }}
{{- if or .Values.buckets .Values.tokens }}
{{- $hook := $canGoBack | empty | ternary "post-install,post-upgrade,post-rollback" "post-install,post-upgrade" }}
---
{{ include "rondo.job" (dict "root" . "name" "apply" "hook" $hook "sources" $sources "args" $args "env" $env) }}
{{- end }}
{{- if $canGoBack }}
{{- /* The secret of a token that was revoked since may be gone. */}}
{{- range rest $sources }}{{ $_ := set .secret "optional" true }}{{ end }}
{{- $undone := dict "configMap" (dict "name" (print $name "-state") "items" (list (dict "key" "undone.json" "path" "undone.json"))) }}
---
{{ include "rondo.job" (dict "root" . "name" "undo" "hook" "post-rollback" "sources" (append $sources $undone) "args" (concat $args (list "--undo" "/etc/rondo/undone.json"))) }}
{{- end }}
{{- end }}
{{- end }}
