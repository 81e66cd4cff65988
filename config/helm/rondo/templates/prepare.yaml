{{- include "rondo.objects" (list . "rondo.prepare.yaml") }}
{{- define "rondo.prepare.yaml" }}
{{- /* A job frees the field `replicas` of its owners, notes the declarations that a rollback undoes, and refuses one that skips a round of
TLS. A rollback runs the hooks of the revision that it goes to, so every revision has this one. */}}
{{- if include "rondo.canGoBack" . }}
{{- $name := include "rondo.name" . }}
{{- $hook := include "rondo.handsOver" . | empty | ternary "pre-rollback" "pre-upgrade,pre-rollback" }}
{{- $verbs := list "get" "patch" }}
{{- $set := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $name) "verbs" $verbs }}
{{- $maps := dict "apiGroups" (list "") "resources" (list "configmaps") "resourceNames" (list (print $name "-apply") (print $name "-state")) "verbs" $verbs }}
{{- $args := list "helm-hook" $name }}
{{- if ne (toString .Values.config.peer_tls_optional) "true" }}{{ $args = append $args (printf "--peer-tls=%t" .Values.tls.enabled) }}{{ end }}
{{ include "rondo.jobWithRights" (dict "root" . "name" "prepare" "hook" $hook "rules" (list $set $maps) "args" $args) }}
{{- end }}
{{- end }}
