{{- include "rondo.objects" (list . "rondo.autoscaler.yaml") }}
{{- define "rondo.autoscaler.yaml" }}
{{- if (.Values.autoscaling).enabled }}
{{- $scaling := .Values.autoscaling }}
{{- $fewest := include "rondo.fewest" . | int }}
{{- $most := $scaling.maxReplicas | default 9 | int }}
{{- if lt $most $fewest }}{{ fail (printf "autoscaling.maxReplicas: must be at least %d, to cover minReplicas and the replication factor" $fewest) }}{{ end }}
{{- $cpu := $scaling.targetCPUUtilizationPercentage | default ($scaling.targetRequestsPerSecond | empty | ternary 60 0) }}
{{- if and $cpu (not (or ((.Values.resources).requests).cpu ((.Values.resources).limits).cpu)) }}
{{- fail "autoscaling: a CPU target requires resources.requests.cpu" }}
{{- end }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "rondo.name" . }}
  labels: {{- include "rondo.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ include "rondo.name" . }}}
  minReplicas: {{ $fewest }}
  maxReplicas: {{ $most }}
  metrics:
    {{- with $cpu }}
    - type: ContainerResource
      containerResource: {name: cpu, container: rondo, target: {type: Utilization, averageUtilization: {{ . }}}}
    {{- end }}
    {{- with $scaling.targetRequestsPerSecond }}
    - type: Pods
      pods:
        metric: {name: rondo_http_requests_per_second}
        target: {type: AverageValue, averageValue: {{ int . | quote }}}
    {{- end }}
  # The nodes set each selectPolicy: with it they hold the autoscaler while data moves.
  behavior:
    scaleUp:
      stabilizationWindowSeconds: {{ dig "scaleUpAfterSeconds" 60 $scaling }}
      policies: [{type: Pods, value: 2, periodSeconds: 60}, {type: Percent, value: 50, periodSeconds: 60}]
    scaleDown:
      stabilizationWindowSeconds: {{ dig "scaleDownAfterSeconds" 600 $scaling }}
      policies: [{type: Pods, value: 1, periodSeconds: 60}]
{{- end }}
{{- end }}
