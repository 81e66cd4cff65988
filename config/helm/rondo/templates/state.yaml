{{- include "rondo.objects" (list . "rondo.state.yaml") }}
{{- define "rondo.state.yaml" }}
{{- /* The nodes fill these: the first with the id and the N of their cluster, the second with the certificate of their authority. */}}
{{- range list "state" "ca" }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "rondo.name" $ }}-{{ . }}
  labels: {{- include "rondo.labels" $ | nindent 4 }}
{{- end }}
{{- end }}
