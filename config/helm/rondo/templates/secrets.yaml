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
{{- if not (lookup "v1" "Secret" $.Release.Namespace $secret) }}{{ $args = concat $args $flags }}{{ end }}
{{- end }}
{{- if $args }}
{{- $account := printf "%s-secrets" $name }}
{{- $hook := "pre-install,pre-upgrade" }}
{{- $annotations := dict "helm.sh/hook" $hook "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $metadata := dict "name" $account "labels" (include "rondo.labels" . | fromYaml) "annotations" $annotations | toYaml | nindent 2 }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata }}
# The job can neither read nor change a secret.
rules: [{apiGroups: [""], resources: [secrets], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $account }}}
subjects: [{kind: ServiceAccount, name: {{ $account }}}]
---
{{ include "rondo.job" (dict "root" . "name" "secrets" "hook" $hook "account" $account "args" (concat (list "secret" "kubernetes") $args)) }}
{{- end }}
