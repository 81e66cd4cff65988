{{- include "rondo.objects" (list . "rondo.prepare.yaml") }}
{{- define "rondo.prepare.yaml" }}
{{- /* A job frees the field `replicas` of its owners, notes the declarations that a rollback undoes, and refuses one that skips a round of
TLS. It also resizes the volumes. A rollback runs the hooks of the revision that it goes to, so every revision has this one. */}}
{{- if include "rondo.canGoBack" . }}
{{- $name := include "rondo.name" . }}
{{- $size := include "rondo.objects" (list . "rondo.statefulset.yaml") | fromYaml | include "rondo.volumeSize" }}
{{- $present := lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) $name | include "rondo.volumeSize" | default $size }}
{{- $hook := or (include "rondo.handsOver" .) (ne $size $present) | empty | ternary "pre-rollback" "pre-upgrade,pre-rollback" }}
{{- $verbs := list "get" "patch" }}
{{- $set := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "resourceNames" (list $name) "verbs" (append $verbs "delete") }}
{{- $newSet := dict "apiGroups" (list "apps") "resources" (list "statefulsets") "verbs" (list "create") }}
{{- $claims := dict "apiGroups" (list "") "resources" (list "persistentvolumeclaims") "verbs" $verbs }}
{{- $maps := dict "apiGroups" (list "") "resources" (list "configmaps") "resourceNames" (list (print $name "-apply") (print $name "-state")) "verbs" $verbs }}
{{- $args := list "helm-hook" $name }}
{{- if ne (toString .Values.config.peer_tls_optional) "true" }}{{ $args = append $args (printf "--peer-tls=%t" .Values.tls.enabled) }}{{ end }}
{{ include "rondo.jobWithRights" (dict "root" . "name" "prepare" "hook" $hook "rules" (list $set $newSet $claims $maps)
  "args" $args "env" (dict "CHART_VOLUME_SIZE" $size)) }}
{{- end }}
{{- end }}
