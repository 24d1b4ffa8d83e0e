{{/* Rejects combinations of values that can't work, or that would expose the data. */}}
{{- define "sqlrep.validate" -}}
{{- if and .Release.IsUpgrade (not .Values.upgradeWhileUnready) -}}
  {{- include "sqlrep.validate.quorum" . -}}
{{- end -}}
{{- if .Values.app -}}
  {{- include "sqlrep.validate.app" . -}}
{{- end -}}
{{- with .Values.secrets -}}
  {{- if and .nodeSecret .nodeTls -}}
    {{- fail "set only one of secrets.nodeSecret and secrets.nodeTls" -}}
  {{- end -}}
  {{- if and .users (not (or .nodeSecret .nodeTls)) -}}
    {{- fail "secrets.users requires secrets.nodeSecret or secrets.nodeTls" -}}
  {{- end -}}
  {{- if not (or .users $.Values.allowUnauthenticated) -}}
    {{- fail (include "sqlrep.missingSecrets" $) -}}
  {{- end -}}
{{- end -}}
{{- range compact (list .Values.backup.url .Values.backup.restoreFrom) -}}
  {{- $isDirectory := or (hasPrefix "file:" .) (not (contains "://" .)) -}}
  {{- $isShared := and $.Values.backup.claimName (regexMatch "^(file://)?/backup(/|$)" .) -}}
  {{- if and $isDirectory (not $isShared) -}}
    {{- fail "a backup must be a URL of a store, or a path in /backup with backup.claimName" -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/*
The error for a release without users. The chart can't generate them, because a tool that only
renders it would get new ones every time. The commands keep the secrets out of the process list.
*/}}
{{- define "sqlrep.missingSecrets" -}}
{{- $secret := print (include "sqlrep.name" .) "-auth" -}}
{{- $hasNodeTls := or .Values.secrets.nodeSecret .Values.secrets.nodeTls -}}
without secrets.users, anyone who can reach the pods would have full access to the data.

Create a Secret with an administrator and a key for the nodes:

password=$(openssl rand -hex 16)
kubectl create secret generic {{ $secret }} --namespace {{ .Release.Namespace }} --from-env-file=/dev/stdin << END
secret=$(openssl rand -hex 32)
username=admin
password=$password
users.json=[{"username": "admin", "password": "$password", "perms": ["all"]}, {"username": "*", "perms": ["ready"]}]
END

Then add: --set secrets.users={{ $secret }}{{ if not $hasNodeTls }},secrets.nodeSecret={{ $secret }}{{ end }}

To run without authentication instead, add: --set allowUnauthenticated=true
A release that already runs without Secrets needs that value to upgrade. To protect it afterwards,
see docs/applications/kubernetes.md#protecting-an-open-release
{{- end -}}

{{/*
Rejects an upgrade that would stop one node while another is down. The application's state doesn't
count. Nor does the last pod, which Kubernetes replaces first, and at which a failed rollout stops.
*/}}
{{- define "sqlrep.validate.quorum" -}}
{{- $name := include "sqlrep.name" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $kept := min (dig "spec" "replicas" 0 $set) .Values.replicas | int -}}
{{- $isServing := false -}}
{{- $down := list -}}
{{- range $number := until $kept -}}
  {{- $podName := printf "%s-%d" $name $number -}}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName -}}
  {{- $states := dict -}}
  {{- range list "containerStatuses" "initContainerStatuses" -}}
    {{- range dig "status" . list $pod -}}
      {{- $_ := set $states .name .ready -}}
    {{- end -}}
  {{- end -}}
  {{- range dig "status" "conditions" list $pod -}}
    {{- $_ := set $states .type (eq .status "True") -}}
  {{- end -}}
  {{- /* The containers of an unreachable machine keep their last status. */ -}}
  {{- $isLost := and $states.ContainersReady (not $states.Ready) -}}
  {{- if and $states.sqlrep (not $isLost) (not (dig "metadata" "deletionTimestamp" "" $pod)) -}}
    {{- $isServing = true -}}
  {{- else if lt (add1 $number) $kept -}}
    {{- $down = append $down $podName -}}
  {{- end -}}
{{- end -}}
{{- if and $isServing $down -}}
  {{- $why := "isn't ready, so an upgrade could lose the quorum; see upgradeWhileUnready" -}}
  {{- fail (cat "the node" (first $down) $why) -}}
{{- end -}}
{{- end -}}

{{- define "sqlrep.validate.app" -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
{{- range list "image" "command" "databases" -}}
  {{- if not (get $app .) -}}
    {{- fail (printf "app.%s is required" .) -}}
  {{- end -}}
{{- end -}}
{{- if semverCompare "<1.29.0-0" .Capabilities.KubeVersion.Version -}}
  {{- fail "app requires Kubernetes 1.29 or later, for sidecar containers" -}}
{{- end -}}
{{- if ne .Values.mode "page" -}}
  {{- fail "app requires mode=page" -}}
{{- end -}}
{{- if has (int $app.port) (list 4001 4002 4080) -}}
  {{- fail "sqlrep uses the ports 4001, 4002 and 4080; give the application another app.port" -}}
{{- end -}}
{{- range $app.databases -}}
  {{- if not (regexMatch `^(/[-\w.@+]+){2,}$` .) -}}
    {{- $expected := "a file in a directory, such as /data/notes.db, with letters, digits and -_.@+" -}}
    {{- fail (printf "invalid path %q in app.databases: expected %s" . $expected) -}}
  {{- end -}}
{{- end -}}
{{- $program := first $app.command -}}
{{- if and $app.workingDir (contains "/" $program) (not (isAbs $program)) -}}
  {{- $program = print $app.workingDir "/" $program | clean -}}
{{- end -}}
{{- range $directory, $_ := $app.directories -}}
  {{- if eq (dir $program) $directory -}}
    {{- fail (printf "the chart would hide %s; give app.databases a directory without code" $program) -}}
  {{- end -}}
{{- end -}}
{{- if ne (len $app.names) (len (uniq $app.names)) -}}
  {{- fail "the files in app.databases need different names, which identify their databases" -}}
{{- end -}}
{{- $map := lookup "v1" "ConfigMap" .Release.Namespace (print (include "sqlrep.name" .) "-nodes") -}}
{{- $former := dig "data" "files" "" $map | splitList " " -}}
{{- if or (has (first $former) (rest $app.names)) (has (first $app.names) (rest $former)) -}}
  {{- fail (cat (first $former) "is the default database, and must stay first in app.databases") -}}
{{- end -}}
{{- $volumes := list -}}
{{- range $app.volumes -}}
  {{- if regexMatch "^(data$|backup$|secret-|sqlrep-)" .name -}}
    {{- fail (cat "the chart reserves the name" .name "in app.volumes; choose another") -}}
  {{- end -}}
  {{- $volumes = append $volumes .name -}}
{{- end -}}
{{- range $app.volumeMounts -}}
  {{- if not (has .name $volumes) -}}
    {{- fail (cat "app.volumeMounts names" .name "which isn't in app.volumes") -}}
  {{- end -}}
  {{- if hasKey $app.emptyDirs (clean .mountPath) -}}
    {{- fail (cat "the chart mounts" .mountPath "itself; use a subdirectory in app.volumeMounts") -}}
  {{- end -}}
{{- end -}}
{{- end -}}
