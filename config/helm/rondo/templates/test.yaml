{{- include "rondo.objects" (list . "rondo.test.yaml") }}
{{- define "rondo.test.yaml" }}
{{- /* `helm test`: a client reaches the service with the certificate and the token, and the cluster is healthy. It is a pod, and stays
until the next test, because `--logs` reads only such a one. */ -}}
{{- $metadata := include "rondo.jobPod" (list . "job") | fromYaml }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
apiVersion: v1
kind: Pod
metadata:
  # A pod cannot be changed, so for `kubectl apply` other values make another one.
  name: {{ include "rondo.name" . }}-test{{ if not (include "rondo.isLive" .) }}-{{ list .Values .Chart.Version | toJson | sha256sum | trunc 8 }}{{ end }}
  labels: {{ toJson $metadata.labels }}
  annotations: {{ merge $hook ($metadata.annotations | default dict) | toJson }}
spec: {{- include "rondo.commandPod" (dict "root" . "args" (list "status")) | nindent 2 }}
{{- end }}
