{{- /* `helm test`: a client reaches the service with the certificate and the token, and the cluster is healthy. */ -}}
{{ include "rondo.job" (dict "root" . "name" "test" "hook" "test" "args" (list "status")) }}
