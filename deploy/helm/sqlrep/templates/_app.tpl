{{/*
The value `app` as JSON, with its defaults, which `helm upgrade --reuse-values` wouldn't take from
values.yaml. These keys are derived:
  files        each database's `path` in the application, and its `marker` in the node
  names        the names of those files
  directories  the volume of each directory that has a database
  emptyDirs    the volume of each directory that the chart gives to the application
  targetPort   the pod's port for clients
*/}}
{{- define "sqlrep.app" -}}
{{- $defaults := dict "enabled" (not (empty .Values.app)) "singleton" true "fuse" false -}}
{{- $app := include "sqlrep.override" (list $defaults .Values.app) | fromJson -}}
{{- $files := list -}}
{{- $names := list -}}
{{- $directories := dict -}}
{{- range $app.databases -}}
  {{- $volume := get $directories (dir .) | default (print "sqlrep-files-" (len $directories)) -}}
  {{- $_ := set $directories (dir .) $volume -}}
  {{- $marker := printf "/run/%s/%s" (ternary "sqlrep" $volume $app.fuse) (base .) -}}
  {{- $files = append $files (dict "path" . "marker" $marker) -}}
  {{- $names = append $names (base .) -}}
{{- end -}}
{{- $emptyDirs := merge dict $directories (dict "/opt/sqlrep" "sqlrep-binary" "/tmp" "sqlrep-tmp") -}}
{{- if $app.fuse -}}
  {{- $_ := set $emptyDirs "/run/sqlrep" "sqlrep-mounts" -}}
{{- end -}}
{{- if $app.port -}}
  {{- $_ := set $app "targetPort" (ternary 4080 $app.port $app.singleton) -}}
{{- end -}}
{{- $derived := dict "files" $files "names" $names "directories" $directories "emptyDirs" $emptyDirs -}}
{{- include "sqlrep.override" (list $app $derived) -}}
{{- end -}}

{{/* The application's container. */}}
{{- define "sqlrep.app.container" -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
{{- $security := include "sqlrep.unprivileged" . | fromYaml -}}
{{- if $app.fuse -}}
  {{- /* Without a device plugin, only a privileged container can open /dev/fuse. */ -}}
  {{- $security = dict "privileged" true "runAsUser" 0 "runAsNonRoot" false -}}
{{- end -}}
name: app
{{ pick $app "image" "imagePullPolicy" "envFrom" "lifecycle" "resources" "workingDir" | toYaml }}
command:
  - /opt/sqlrep/sqlrep
  - {{ ternary "mount" "run" $app.fuse }}
  {{- if rest $app.files }}
  - --create-databases
  {{- end }}
  {{- if $app.singleton }}
  - --singleton=app
  {{- with $app.port }}
  - --forward={{ int $app.targetPort }}:[$(SQLREP_POD_IP)]:{{ int . }}
  {{- end }}
  {{- end }}
  {{- if $app.fuse }}
  {{- range $app.files }}
  - {{ .marker }}
  - {{ .path }}
  {{- end }}
  {{- end }}
  - --
args: {{ toJson $app.command }}
env:
  - name: SQLREP_POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  - {name: SQLREP_HEALTH_SOCKET, value: /opt/sqlrep/health}
  {{- if not $app.fuse }}
  - {name: SQLREP_MARKERS, value: {{ join ":" $app.databases | quote }}}
  {{- end }}
  {{- range $app.env }}
  - {{ toJson . }}
  {{- end }}
{{- with $app.targetPort }}
ports:
  - {name: app, containerPort: {{ int . }}}
{{- end }}
securityContext: {{ include "sqlrep.override" (list $security $app.securityContext) }}
volumeMounts:
  {{- range $directory, $volume := $app.emptyDirs }}
  - {name: {{ $volume }}, mountPath: {{ quote $directory }}}
  {{- end }}
  {{- range $app.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- if $app.singleton }}
{{ include "sqlrep.singleton.probes" $app }}
{{- else }}
{{- with pick $app "startupProbe" "livenessProbe" "readinessProbe" }}
{{ toYaml . }}
{{- end }}
{{- if and $app.port (not $app.readinessProbe) }}
readinessProbe: {tcpSocket: {port: app}, periodSeconds: 2}
{{- end }}
{{- if and $app.port (not $app.lifecycle) }}
{{ include "sqlrep.linger" . }}
{{- end }}
{{- end }}
{{- end -}}
