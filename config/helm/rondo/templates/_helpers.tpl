{{/* `helm upgrade --reuse-values` knows no defaults of newer values. So templates read those as (.Values.a).b, with a default. */}}

{{/* The name of all objects: the release's, with "rondo" in it. */}}
{{- define "rondo.name" -}}
{{- if contains "rondo" .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}{{ printf "%s-rondo" (.Release.Name | trunc 34 | trimSuffix "-") }}
{{- end }}
{{- end }}

{{- define "rondo.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{/* What selects the pods. */}}
{{- define "rondo.selector" -}}
app.kubernetes.io/name: {{ include "rondo.name" . }}
{{- end }}

{{- define "rondo.labels" -}}
{{ include "rondo.selector" . }}
{{ include "rondo.chart" . }}
{{- end }}

{{- define "rondo.chart" -}}
{{- $own := dict "app.kubernetes.io/instance" .Release.Name "app.kubernetes.io/managed-by" .Release.Service "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version) }}
{{- $common := .Values.commonLabels | default dict }}
{{- range append (keys $own) "app.kubernetes.io/name" }}
{{- if hasKey $common . }}{{ fail (printf "commonLabels: %s belongs to the chart" .) }}{{ end }}
{{- end }}
{{- merge $own $common (dict "app.kubernetes.io/part-of" "rondo") | toYaml }}
{{- end }}

{{- define "rondo.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion | include "rondo.value" }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* The securityContext of a pod. Takes a list: the root, and the fields that only this pod has. OpenShift assigns the ids itself. */}}
{{- define "rondo.security" -}}
{{- $root := first . }}
{{- $context := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") | merge (last .) }}
{{- if $root.Capabilities.APIVersions.Has "security.openshift.io/v1" }}{{ $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}{{ end }}
{{- range $field, $value := $root.Values.podSecurityContext }}{{ $_ := set $context $field $value }}{{ end }}
{{- toJson $context }}
{{- end }}

{{/* Not empty if Helm sees a cluster. In `helm template` it does not, and `kubectl apply` would run every hook at once. */}}
{{- define "rondo.isLive" -}}
{{ if lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) "" }}true{{ end }}
{{- end }}

{{/* Not empty if the release gets the hooks for the way back. Images before 0.3.0 lack their commands. */}}
{{- define "rondo.canGoBack" -}}
{{ if not (regexMatch `:v?0\.[12]\.[^:/]*(@.*)?$` (include "rondo.image" .)) }}{{ include "rondo.isLive" . }}{{ end }}
{{- end }}

{{/* Not empty if an autoscaler has set the replicas of this StatefulSet. It runs in the program that also writes the set's status,
whose name differs between distributions. The nodes set the replicas only on its behalf. */}}
{{- define "rondo.isAutoscaled" -}}
{{- $managers := dig "metadata" "managedFields" list . }}
{{- range $scaler := $managers }}
{{- range $managers }}
{{- if and (eq (toString $scaler.subresource) "scale") (eq (toString .subresource) "status") (eq (toString $scaler.manager) (toString .manager) "rondo") }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if this upgrade passes the field `replicas` from Helm to the autoscaler, or back. That needs server-side apply. */}}
{{- define "rondo.handsOver" -}}
{{- $set := lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) (include "rondo.name" .) }}
{{- $isLeftOut := dig "metadata" "annotations" "rondo/replicas" "" $set }}
{{- $isApplied := false }}
{{- $isScaled := include "rondo.isAutoscaled" $set }}
{{- range dig "metadata" "managedFields" list $set }}
{{- if and (hasPrefix "helm" (toString .manager)) (eq .operation "Apply") }}{{ $isApplied = true }}{{ end }}
{{- end }}
{{- $changes := (.Values.autoscaling).enabled | default false | ternary (not $isLeftOut) (or $isLeftOut $isScaled) }}
{{- if and $changes $isApplied .Release.IsUpgrade (not (hasPrefix "v3." .Capabilities.HelmVersion.Version)) }}{{ include "rondo.canGoBack" . }}{{ end }}
{{- end }}

{{/* Not empty if a StatefulSet without `replicas` leaves out `selector` too. The hook takes both from Helm. Where it is skipped, Kubernetes
refuses the loss of the selector, and so `replicas` does not fall to 1. Later revisions leave it out as well, for rollbacks to them. */}}
{{- define "rondo.needsHook" -}}
{{- range dig "metadata" "managedFields" list (lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) (include "rondo.name" .)) }}
{{- if and (hasPrefix "helm" (toString .manager)) (eq .operation "Apply") (not (hasPrefix "v3." $.Capabilities.HelmVersion.Version)) }}
{{- $owned := dig "fieldsV1" "f:spec" dict . }}
{{- if or (hasKey $owned "f:replicas") (not (hasKey $owned "f:selector")) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "rondo.secret" -}}
{{ .Values.existingSecret | default (include "rondo.name" .) }}
{{- end }}

{{- define "rondo.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "rondo.name" .)) }}
{{- end }}

{{- define "rondo.account" -}}
{{ (.Values.serviceAccount).name | default (include "rondo.name" .) }}
{{- end }}

{{/* The end of the pods' DNS names. */}}
{{- define "rondo.domain" -}}
svc{{ with .Values.clusterDomain }}.{{ . }}{{ end }}
{{- end }}

{{/* Comma-separated names for the certificate. */}}
{{- define "rondo.dnsNames" -}}
{{- $name := include "rondo.name" . }}
{{- $service := printf "%s.%s" $name (include "rondo.namespace" .) }}
{{- $pods := printf "*.%s-headless.%s.svc" $name (include "rondo.namespace" .) }}
{{- $names := list "localhost" $name $service (printf "%s.svc" $service) (printf "%s.svc.cluster.local" $service) $pods }}
{{- with .Values.clusterDomain }}{{ $names = concat $names (list (printf "%s.svc.%s" $service .) (printf "%s.%s" $pods .)) | uniq }}{{ end }}
{{- concat $names (.Values.tls.names | default list) | join "," }}
{{- end }}

{{/* What becomes of the chart's own certificate: "issue", "postpone", or nothing. Charts before 0.5.0 ignored later names and kept no
CA key. An upgrade from them must neither fail for such names, nor change the CA unasked. */}}
{{- define "rondo.certificateStep" -}}
{{- $tls := .Values.tls }}
{{- if and $tls.enabled (not $tls.existingSecret) (not $tls.certManager.enabled) }}
{{- $secret := lookup "v1" "Secret" (include "rondo.namespace" .) (include "rondo.tlsSecret" .) }}
{{- $issued := dig "metadata" "annotations" dict $secret }}
{{- $chart := lookup "v1" "Service" (include "rondo.namespace" .) (include "rondo.name" .) | dig "metadata" "labels" "helm.sh/chart" "" }}
{{- if not $secret }}issue
{{- else if and $tls.renewal (ne (include "rondo.value" $tls.renewal) (get $issued "rondo/renewal")) }}issue
{{- else if eq (include "rondo.dnsNames" .) (get $issued "rondo/names") }}
{{- else if not (or (hasKey $issued "rondo/names") $tls.names .Values.clusterDomain) }}
{{- else if and (regexMatch `-0\.[1-4]\.` $chart) (not $tls.replaceCA) }}postpone
{{- else }}issue
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if a declared bucket may have to wait for an upgrade to finish: the image changes, or an earlier job still waits. */}}
{{- define "rondo.defersBuckets" -}}
{{- if .Values.buckets }}
{{- $name := include "rondo.name" . }}
{{- range lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) $name | dig "spec" "template" "spec" "containers" list }}
{{- if and (eq .name "rondo") (ne .image (include "rondo.image" $)) }}true{{ end }}
{{- end }}
{{- range (lookup "batch/v1" "Job" (include "rondo.namespace" .) "").items }}
{{- if and (hasPrefix (print $name "-buckets-") .metadata.name) (not (.status).succeeded) }}true{{ end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The size of the data volumes in a StatefulSet. */}}
{{- define "rondo.volumeSize" -}}
{{- range dig "spec" "volumeClaimTemplates" list . }}
{{- if eq .metadata.name "data" }}{{ include "rondo.value" .spec.resources.requests.storage }}{{ end }}
{{- end }}
{{- end }}

{{/* What the nodes have published of their cluster, as a JSON object. Empty before the founding, and in `helm template`. */}}
{{- define "rondo.state" -}}
{{ (lookup "v1" "ConfigMap" (include "rondo.namespace" .) (printf "%s-state" (include "rondo.name" .))).data | default dict | toJson }}
{{- end }}

{{/* The number of pods that the values ask for in any case. */}}
{{- define "rondo.wanted" -}}
{{ (.Values.autoscaling).enabled | default false | ternary ((.Values.autoscaling).minReplicas | default 3) .Values.replicaCount }}
{{- end }}

{{/* The same, but an autoscaler keeps a pod for each owner of a key. Only the nodes know how many of those a region has. */}}
{{- define "rondo.fewest" -}}
{{- $fewest := include "rondo.wanted" . | int }}
{{- if (.Values.autoscaling).enabled }}
{{- $fewest = max $fewest (include "rondo.state" . | fromJson).owners }}
{{- if not .Values.region }}
{{- $fewest = max $fewest (include "rondo.n" .) }}
{{- range .Values.buckets }}{{ $fewest = max $fewest (.).n }}{{ end }}
{{- end }}
{{- end }}
{{- $fewest }}
{{- end }}

{{/* The field `replicas`. With an autoscaler it is empty, so that no rollback brings back an old number. Kubernetes takes a field that
its owner removes for 1. So unless a hook takes it from Helm, a set that had the field keeps it, with its present value. */}}
{{- define "rondo.replicas" -}}
{{- $set := lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) (include "rondo.name" .) }}
{{- if not (.Values.autoscaling).enabled }}{{ .Values.replicaCount }}
{{- else if not $set }}{{ (include "rondo.state" . | fromJson).members | default "" }}
{{- else if not (or (dig "metadata" "annotations" "rondo/replicas" "" $set) (include "rondo.handsOver" .)) }}{{ $set.spec.replicas }}
{{- end }}
{{- end }}

{{/* The environment of the pods in the existing StatefulSet, as a JSON object. */}}
{{- define "rondo.running" -}}
{{- $variables := dict }}
{{- $set := lookup "apps/v1" "StatefulSet" (include "rondo.namespace" .) (include "rondo.name" .) | default dict }}
{{- range $container := dig "spec" "template" "spec" "containers" list $set }}
{{- if eq $container.name "rondo" }}{{ range $container.env }}{{ $_ := set $variables .name .value }}{{ end }}{{ end }}
{{- end }}
{{- toJson $variables }}
{{- end }}

{{/* Number of nodes that found the cluster. An existing StatefulSet keeps its number. */}}
{{- define "rondo.founders" -}}
{{- $running := include "rondo.running" . | fromJson }}
{{- .Values.founders | default $running.RONDO_BOOTSTRAP_EXPECT | default (min (include "rondo.wanted" .) 3 | max 1) }}
{{- end }}

{{/* N of the buckets whose properties were never set: as many owners as there are founders, at most 3. It is fixed at the founding. */}}
{{- define "rondo.n" -}}
{{ (include "rondo.state" . | fromJson).n | default .Values.config.n | default (min (int (include "rondo.founders" .)) 3) }}
{{- end }}

{{/* Comma-separated peer addresses of the founders, after those of the release that this one joins. */}}
{{- define "rondo.seeds" -}}
{{- $name := include "rondo.name" . }}
{{- $seeds := .Values.join | default list }}
{{- range $number := until (int (include "rondo.founders" .)) }}
{{- $seeds = append $seeds (printf "%s-%d.%s-headless.$(POD_NAMESPACE).%s:7701" $name $number $name (include "rondo.domain" $)) }}
{{- end }}
{{- join "," $seeds }}
{{- end }}

{{/* Settings as environment variables. Takes a list: the prefix, and a map. */}}
{{- define "rondo.settings" -}}
{{- $prefix := index . 0 }}
{{- range $key, $value := index . 1 }}
{{- if kindIs "map" $value }}
{{- include "rondo.settings" (list (printf "%s%s__" $prefix (upper $key)) $value) }}
{{- else if not (kindIs "invalid" $value) }}
- name: {{ $prefix }}{{ upper $key }}
  value: {{ include "rondo.value" $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* A setting's value as text. Large numbers keep all their digits. */}}
{{- define "rondo.value" -}}
{{- if kindIs "slice" . }}{{ join "," . }}{{ else if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Refuses settings that the chart sets itself, and values with which the pods would not work together. */}}
{{- define "rondo.check" -}}
{{- include "rondo.checkPatches" . }}
{{- if and .Release.IsUpgrade (ne (include "rondo.namespace" .) .Release.Namespace) }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace (include "rondo.name" .) }}
{{- fail "namespaceOverride: volumes cannot move to another namespace; install a new release there and restore a backup" }}
{{- end }}
{{- end }}
{{- $own := dict "name" "" "zone" "" "region" "region" "seeds" "founders" "bootstrap_expect" "founders" "advertise" "" "advertise_client" ""
  "cluster_secret_file" "existingSecret" "admin_token_file" "existingSecret" "data_dir" "persistence" "client_addr" "service"
  "peer_addr" "" "insecure" "tls" "tls_cert_file" "tls" "tls_key_file" "tls" "tls_ca_file" "tls" }}
{{- range $key, $instead := $own }}
{{- if hasKey $.Values.config $key }}
{{- fail (printf "config.%s: this setting is managed by the chart%s" $key ($instead | empty | ternary "" (printf "; use %s" $instead))) }}
{{- end }}
{{- end }}
{{- $running := include "rondo.running" . | fromJson }}
{{- $hasAuthority := or (not .Values.tls.enabled) .Values.tls.existingSecret .Values.tls.certManager.enabled }}
{{- if and .Release.IsInstall .Values.join (not (and .Values.existingSecret $hasAuthority)) }}
{{- fail "join: requires the other release's cluster secret (existingSecret) and CA (tls.existingSecret or tls.certManager)" }}
{{- end }}
{{- $optional := eq (toString .Values.config.peer_tls_optional) "true" }}
{{- if and $optional (not .Values.tls.enabled) }}
{{- fail "config.peer_tls_optional: requires tls.enabled=true; set both to false to turn TLS off" }}
{{- end }}
{{- $hasTls := hasKey $running "RONDO_TLS_CA_FILE" }}
{{- if and $running (ne $hasTls .Values.tls.enabled) (not $optional) (ne (toString $running.RONDO_PEER_TLS_OPTIONAL) "true") }}
{{- $advice := "or upgrade first with tls.enabled=true,config.peer_tls_optional=true (docs/guides/kubernetes.md)" }}
{{- fail (printf "tls.enabled: old and new pods would refuse each other; set tls.enabled=%t, %s" $hasTls $advice) }}
{{- end }}
{{- if and .Release.IsInstall (lt (int (include "rondo.fewest" .)) (int (include "rondo.founders" .))) }}
{{- fail "founders: must be at most replicaCount, or the cluster can never bootstrap" }}
{{- end }}
{{- end }}
