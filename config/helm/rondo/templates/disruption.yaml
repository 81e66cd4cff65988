{{- include "rondo.objects" (list . "rondo.disruption.yaml") }}
{{- define "rondo.disruption.yaml" }}
{{- if .Values.podDisruptionBudget.enabled }}
{{- $n := int (include "rondo.n" .) }}
{{- /* A region keeps the quorum of its own places, and spares at most one pod, because other regions may do so too. */}}
{{- if .Values.region }}{{ $n = min $n 3 ((include "rondo.state" . | fromJson).owners | int | default 3) }}{{ end }}
{{- /* With fewer pods than N, some owners are missing already. */}}
{{- $spare := sub (min $n (include "rondo.fewest" .)) (div $n 2 | add1) | max 0 }}
{{- /* A running cluster ignores config.n. So only the nodes' own word allows more than one pod. */}}
{{- $spare = min $spare ((include "rondo.state" . | fromJson).spare | default 1) }}
# A quorum of the owners remains.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
spec:
  {{- $chosen := .Values.podDisruptionBudget.maxUnavailable }}
  maxUnavailable: {{ kindIs "invalid" $chosen | ternary $spare $chosen }}
  selector:
    matchLabels: {{- include "rondo.selector" . | nindent 6 }}
{{- end }}
{{- end }}
