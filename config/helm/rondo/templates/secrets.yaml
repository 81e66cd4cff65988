{{- include "rondo.objects" (list . "rondo.secrets.yaml") }}
{{- define "rondo.secrets.yaml" }}
{{- /* A job makes the secrets that are missing, and reissues the certificate. They are no part of the release, so no rollback changes them. */}}
{{- $name := include "rondo.name" . }}
{{- $wanted := dict }}
{{- if not .Values.existingSecret }}{{ $_ := set $wanted $name (list "--cluster" $name) }}{{ end }}
{{- range $token, $rights := .Values.tokens }}
{{- $secret := printf "%s-token-%s" $name $token }}
{{- if not (or $rights.existingSecret $rights.revoked) }}{{ $_ := set $wanted $secret (list "--token" $secret) }}{{ end }}
{{- end }}
{{- $args := list }}
{{- range $secret, $flags := $wanted }}
{{- if not (lookup "v1" "Secret" (include "rondo.namespace" $) $secret) }}{{ $args = concat $args $flags }}{{ end }}
{{- end }}
{{- $rules := list (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create")) }}
{{- if eq (include "rondo.certificateStep" .) "issue" }}
{{- $secret := include "rondo.tlsSecret" . }}
{{- $args = concat $args (list "--tls" $secret "--names" (include "rondo.dnsNames" .)) }}
{{- with .Values.tls.renewal }}{{ $args = append $args (print "--renewal=" (include "rondo.value" .)) }}{{ end }}
{{- if .Values.tls.replaceCA }}{{ $args = append $args "--replace-ca" }}{{ end }}
{{- $rules = append $rules (dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" (list $secret (print $secret "-ca")) "verbs" (list "get" "patch")) }}
{{- end }}
{{- if $args }}
{{ include "rondo.jobWithRights" (dict "root" . "name" "secrets" "hook" "pre-install,pre-upgrade" "rules" $rules "args" (concat (list "secret" "kubernetes") $args)) }}
{{- end }}
{{- end }}
