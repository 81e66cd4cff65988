{{- include "rondo.objects" (list . "rondo.secrets.yaml") }}
{{- define "rondo.secrets.yaml" }}
{{- /* A job makes the secrets that are missing. They are no part of the release, so no upgrade or rollback changes them. */}}
{{- $name := include "rondo.name" . }}
{{- $wanted := dict }}
{{- if not .Values.existingSecret }}{{ $_ := set $wanted $name (list "--cluster" $name) }}{{ end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) (not .Values.tls.certManager.enabled) }}
{{- $secret := include "rondo.tlsSecret" . }}
{{- $_ := set $wanted $secret (list "--tls" $secret "--names" (include "rondo.dnsNames" .)) }}
{{- end }}
{{- range $token, $rights := .Values.tokens }}
{{- $secret := printf "%s-token-%s" $name $token }}
{{- if not (or $rights.existingSecret $rights.revoked) }}{{ $_ := set $wanted $secret (list "--token" $secret) }}{{ end }}
{{- end }}
{{- $args := list }}
{{- range $secret, $flags := $wanted }}
{{- if not (lookup "v1" "Secret" (include "rondo.namespace" $) $secret) }}{{ $args = concat $args $flags }}{{ end }}
{{- end }}
{{- if $args }}
{{- /* The job can neither read nor change a secret. */}}
{{- $rules := list (dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "create")) }}
{{ include "rondo.jobWithRights" (dict "root" . "name" "secrets" "hook" "pre-install,pre-upgrade" "rules" $rules "args" (concat (list "secret" "kubernetes") $args)) }}
{{- end }}
{{- end }}
