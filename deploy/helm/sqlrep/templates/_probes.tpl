{{/*
The probes of a singleton. The kubelet's own would fail on a standby, and would count the time to
start from the container's start instead of from a takeover.
*/}}
{{- define "sqlrep.singleton.probes" -}}
{{- $readiness := .readinessProbe | default (dict "periodSeconds" 3) -}}
readinessProbe: {{ include "sqlrep.singleton.probe" (list $readiness list) }}
{{- if .livenessProbe }}
{{- $start := dig "initialDelaySeconds" 0 .livenessProbe }}
{{- with .startupProbe }}
  {{- $attempts := mul (dig "periodSeconds" 10 .) (dig "failureThreshold" 3 .) }}
  {{- $start = add (dig "initialDelaySeconds" 0 .) $attempts | max $start }}
{{- end }}
{{- $flags := list "--live" (printf "--start-period=%ds" ($start | default 60 | int)) }}
livenessProbe: {{ include "sqlrep.singleton.probe" (list .livenessProbe $flags) }}
{{- else if .startupProbe }}
{{- fail "a singleton's app.startupProbe only delays app.livenessProbe; set both or neither" }}
{{- end }}
{{- end -}}

{{/* Turns a probe and a list of flags into a probe that runs `sqlrep health`. */}}
{{- define "sqlrep.singleton.probe" -}}
{{- $probe := first . -}}
{{- $timeout := dig "timeoutSeconds" 1 $probe | int -}}
{{- $command := concat (list "/opt/sqlrep/sqlrep" "health" (printf "--timeout=%ds" $timeout)) (last .) -}}
{{- with $probe.httpGet -}}
  {{- $server := printf "%s://%s" (dig "scheme" "http" . | lower) (include "sqlrep.probe.address" .) -}}
  {{- $command = append $command (printf "--http=%s/%s" $server (dig "path" "" . | trimPrefix "/")) -}}
  {{- range .httpHeaders -}}
    {{- $command = append $command (printf "--header=%s: %v" .name .value) -}}
  {{- end -}}
{{- end -}}
{{- with $probe.tcpSocket -}}
  {{- $command = append $command (print "--tcp=" (include "sqlrep.probe.address" .)) -}}
{{- end -}}
{{- with $probe.exec -}}
  {{- $command = concat $command (list "--") .command -}}
{{- end -}}
{{- if $probe.grpc -}}
  {{- fail "a singleton's probe can't use grpc; use httpGet, tcpSocket or exec" -}}
{{- end -}}
{{- $changes := dict "exec" (dict "command" $command) "timeoutSeconds" (add $timeout 2) -}}
{{- include "sqlrep.override" (list (omit $probe "httpGet" "tcpSocket") $changes) -}}
{{- end -}}

{{/* The HOST:PORT of a probe's action. Kubernetes takes an IPv6 address without brackets. */}}
{{- define "sqlrep.probe.address" -}}
{{- $host := dig "host" "localhost" . -}}
{{- printf (contains ":" $host | ternary "[%s]:%d" "%s:%d") $host (int .port) -}}
{{- end -}}
