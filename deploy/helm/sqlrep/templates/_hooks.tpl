{{/*
The application's lifecycle hooks. The kubelet would run them without the library, and on standbys
too. A hook that only sleeps concerns the container, and stays as it is.
*/}}
{{- define "sqlrep.app.lifecycle" -}}
{{- $app := . -}}
{{- $hooks := deepCopy .lifecycle -}}
{{- with $hooks.postStart -}}
  {{- $remedy := "run that step in app.command" -}}
  {{- if and $app.singleton (or .exec .httpGet) -}}
    {{- fail (print "app.lifecycle.postStart would run on a standby, and not at a takeover; " $remedy) -}}
  {{- else if and .exec (or $app.isApart (rest $app.files)) -}}
    {{- fail (print "app.lifecycle.postStart could run before the database exists; " $remedy) -}}
  {{- end -}}
{{- end -}}
{{- range compact (list $hooks.postStart $hooks.preStop) -}}
  {{- if and .exec (not $app.fuse) -}}
    {{- $_ := set .exec "command" (concat (list "/opt/sqlrep/sqlrep" "run" "--") .exec.command) -}}
  {{- end -}}
{{- end -}}
{{- with $hooks.preStop -}}
  {{- if and $app.singleton (or .exec .httpGet) -}}
    {{- if and .httpGet (not (int .httpGet.port)) -}}
      {{- fail "the port in a singleton's app.lifecycle.preStop must be a number" -}}
    {{- end -}}
    {{- /* This probes only where the program runs. The time limit is the pod's grace period. */ -}}
    {{- $probe := list (merge (dict "timeoutSeconds" 120) .) (list "--live" "--start-period=0s") -}}
    {{- $_ := set $hooks "preStop" (pick (include "sqlrep.singleton.probe" $probe | fromJson) "exec") -}}
  {{- end -}}
{{- end -}}
{{- toJson $hooks -}}
{{- end -}}
