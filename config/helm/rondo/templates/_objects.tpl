{{/* Renders the objects of a template with `namespaceOverride` and `patches` applied. Takes a list: the root, and the template's name.
Every file of the chart goes through it. */}}
{{- define "rondo.objects" }}
{{- $root := first . }}
{{- $template := last . }}
{{- range regexSplit "(?m)^---$" (include $template $root) -1 }}
{{- with $object := fromYaml . }}
{{- with .Error }}{{ fail (printf "%s: %s" $template .) }}{{ end }}
{{- with $root.Values.namespaceOverride }}{{ $_ := set $object.metadata "namespace" . }}{{ end }}
{{- $name := .metadata.name }}
{{- if has .kind (list "Job" "Pod") }}{{ $name = regexReplaceAll "-[0-9a-f]{8}$" $name "" }}{{ end }}
{{- range $target := list .kind (printf "%s/%s" .kind $name) }}
{{- with get ($root.Values.patches | default dict) $target }}
{{- include "rondo.patch" (list $object (deepCopy .) (print "patches." $target)) }}
{{- end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}

{{/* Changes a map in place, much like a strategic merge patch. Takes a list: the map, the patch, and its path for errors.
Null changes nothing, because Helm uses it to unset a value, and does not always pass it on. */}}
{{- define "rondo.patch" }}
{{- $object := index . 0 }}
{{- range $field, $new := index . 1 }}
{{- $old := get $object $field }}
{{- $path := printf "%s.%s" (last $) $field }}
{{- if hasPrefix "$" $field }}{{ fail (printf "%s: the only supported directive is `$patch: delete`, on a field or a list item" $path) }}
{{- else if kindIs "invalid" $new }}
{{- else if include "rondo.isDeletion" $new }}{{ $_ := unset $object $field }}
{{- else if kindIs "map" $new }}
{{- if not (kindIs "map" $old) }}{{ $_ := set $object $field dict }}{{ end }}
{{- include "rondo.patch" (list (get $object $field) $new $path) }}
{{- else if and (kindIs "slice" $new) (kindIs "slice" $old) $old (include "rondo.mergeKey" (first $old)) }}
{{- range $new }}{{ include "rondo.patchItem" (list $object $field . $path) }}{{ end }}
{{- else }}{{ $_ := set $object $field $new }}
{{- end }}
{{- end }}
{{- end }}

{{/* Patches, deletes or appends one item of a list. Takes a list: the map, the field with the list, the item, and the path. */}}
{{- define "rondo.patchItem" }}
{{- $object := index . 0 }}
{{- $field := index . 1 }}
{{- $new := index . 2 }}
{{- $key := include "rondo.mergeKey" $new | required (printf "%s: each item needs a name" (last .)) }}
{{- $items := get $object $field }}
{{- $old := dict }}
{{- range $items }}{{ if eq (include "rondo.mergeKey" .) $key }}{{ $old = . }}{{ end }}{{ end }}
{{- if include "rondo.isDeletion" $new }}{{ $_ := set $object $field (without $items $old) }}
{{- else if $old }}{{ include "rondo.patch" (list $old $new (last .)) }}
{{- else }}{{ $_ := set $object $field (append $items $new) }}
{{- end }}
{{- end }}

{{/* What identifies an item in its list. Empty in lists that a patch replaces as a whole. */}}
{{- define "rondo.mergeKey" }}
{{- if kindIs "map" . }}{{ coalesce .mountPath .name (.metadata).name | default "" }}{{ end }}
{{- end }}

{{- define "rondo.isDeletion" }}
{{- if and (kindIs "map" .) (eq (toString (get . "$patch")) "delete") }}true{{ end }}
{{- end }}

{{/* Refuses a patch for an object that the chart never renders. Hooks come and go, so the objects of this revision would not do. */}}
{{- define "rondo.checkPatches" }}
{{- $accounts := list "" "-secrets" "-prepare" }}
{{- $suffixes := dict "Service" (list "" "-headless") "ConfigMap" (list "-state" "-ca" "-apply" "-dashboard")
  "CronJob" (list "-backup" "-restore") "Job" (list "-secrets" "-prepare" "-apply" "-buckets" "-undo") "Pod" (list "-test")
  "ServiceAccount" (append $accounts "-backup") "Role" $accounts "RoleBinding" $accounts }}
{{- range list "StatefulSet" "PodDisruptionBudget" "NetworkPolicy" "HorizontalPodAutoscaler" "Ingress" "Certificate" "ServiceMonitor" "PrometheusRule" }}
{{- $_ := set $suffixes . (list "") }}
{{- end }}
{{- $targets := list }}
{{- range $kind, $all := $suffixes }}
{{- range $all }}{{ $targets = append $targets (printf "%s/%s%s" $kind (include "rondo.name" $) .) }}{{ end }}
{{- end }}
{{- range list (.Values.serviceAccount).name (.Values.backup.serviceAccount).name | compact }}
{{- $targets = append $targets (print "ServiceAccount/" .) }}
{{- end }}
{{- range $target, $patch := .Values.patches }}
{{- if and $patch (not (hasKey $suffixes $target)) (not (has $target $targets)) }}
{{- fail (printf "patches.%s: the chart has no such object; use a kind, or one of %s" $target (join ", " $targets)) }}
{{- end }}
{{- end }}
{{- end }}
