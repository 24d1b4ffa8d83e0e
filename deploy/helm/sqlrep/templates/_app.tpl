{{/*
The value `app` as JSON, with its defaults, which `helm upgrade --reuse-values` wouldn't take from
values.yaml. These keys are derived:
  files        each database's `path` in the application, and its `marker` in the node
  names        the names of those files
  isLinked     whether a database's directory is on one of the user's volumes
  isApart      whether the markers are in a directory of their own
  directories  the chart's volume for each other directory that has a database
  emptyDirs    the volume of each directory that the chart gives to the application
  targetPort   the pod's port for clients
*/}}
{{- define "sqlrep.app" -}}
{{- $defaults := dict "enabled" (not (empty .Values.app)) "singleton" true "fuse" false -}}
{{- $app := include "sqlrep.override" (list $defaults .Values.app) | fromJson -}}
{{- $files := list -}}
{{- $names := list -}}
{{- $directories := dict -}}
{{- $own := list -}}
{{- range $app.volumeMounts -}}
  {{- $own = append $own (clean .mountPath) -}}
{{- end -}}
{{- $isLinked := false -}}
{{- range $app.databases -}}
  {{- if has (dir .) $own -}}
    {{- $isLinked = true -}}
  {{- else if not (hasKey $directories (dir .)) -}}
    {{- $_ := set $directories (dir .) (print "sqlrep-files-" (len $directories)) -}}
  {{- end -}}
{{- end -}}
{{- $isApart := or $isLinked $app.fuse -}}
{{- range $app.databases -}}
  {{- $marker := printf "/run/%s/%s" (ternary "sqlrep" (get $directories (dir .)) $isApart) (base .) -}}
  {{- $files = append $files (dict "path" . "marker" $marker) -}}
  {{- $names = append $names (base .) -}}
{{- end -}}
{{- $emptyDirs := merge dict $directories (dict "/opt/sqlrep" "sqlrep-binary" "/tmp" "sqlrep-tmp") -}}
{{- if $isApart -}}
  {{- $_ := set $emptyDirs "/run/sqlrep" "sqlrep-mounts" -}}
{{- end -}}
{{- if $app.port -}}
  {{- $_ := set $app "targetPort" (ternary 4080 $app.port $app.singleton) -}}
{{- end -}}
{{- $derived := dict "files" $files "names" $names "directories" $directories "emptyDirs" $emptyDirs -}}
{{- $_ := merge $derived (dict "isLinked" $isLinked "isApart" $isApart) -}}
{{- include "sqlrep.override" (list $app $derived) -}}
{{- end -}}

{{/* The application's container. */}}
{{- define "sqlrep.app.container" -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
{{- $security := include "sqlrep.unprivileged" . | fromYaml -}}
{{- if $app.fuse -}}
  {{- /* Without a device plugin, only a privileged container can open /dev/fuse. */ -}}
  {{- $security = dict "privileged" true "runAsUser" 0 "runAsNonRoot" false -}}
{{- else if $app.user -}}
  {{- $_ := merge $security (dict "runAsUser" (int $app.user) "runAsGroup" (int $app.user)) -}}
{{- end -}}
name: app
{{ pick $app "image" "imagePullPolicy" "envFrom" "resources" "workingDir" | toYaml }}
{{- if $app.lifecycle }}
lifecycle: {{ include "sqlrep.app.lifecycle" $app }}
{{- end }}
command:
  - /opt/sqlrep/sqlrep
  - {{ ternary "mount" "run" $app.fuse }}
  {{- if rest $app.files }}
  - --create-databases
  {{- end }}
  {{- if $app.isLinked }}
  - {{ ternary "--local-dir=/opt/sqlrep/fuse" "--marker-dir=/run/sqlrep" $app.fuse }}
  {{- end }}
  {{- if and $app.fuse $app.user }}
  {{- $pod := .Values.podSecurityContext | default dict }}
  {{- $groups := concat (list $app.user $pod.fsGroup) ($pod.supplementalGroups | default list) }}
  - --user={{ int $app.user }}:{{ range $at, $it := compact $groups }}{{ if $at }},{{ end }}{{ int $it }}{{ end }}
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
