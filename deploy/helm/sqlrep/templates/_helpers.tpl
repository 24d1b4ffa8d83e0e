{{/* The name of the resources. A StatefulSet with more than 52 characters can't create pods. */}}
{{- define "sqlrep.name" -}}
{{- $suffix := contains "sqlrep" .Release.Name | ternary "" "-sqlrep" -}}
{{- print .Release.Name $suffix | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The labels of all resources, which also select the pods. */}}
{{- define "sqlrep.labels" -}}
{app.kubernetes.io/name: sqlrep, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end -}}

{{/* A literal argument or variable. Kubernetes would otherwise expand $(NAME) and reduce $$. */}}
{{- define "sqlrep.literal" -}}
{{- replace "$" "$$" . | quote -}}
{{- end -}}

{{/* Rejects combinations of values that can't work. */}}
{{- define "sqlrep.validate" -}}
{{- if and .Release.IsUpgrade (not .Values.upgradeWhileUnready) -}}
  {{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sqlrep.name" .) -}}
  {{- $ready := dig "status" "readyReplicas" 0 $set | int -}}
  {{- if and $ready (lt $ready (min (dig "spec" "replicas" 0 $set) .Values.replicas | int)) -}}
    {{- fail "a pod isn't ready, so an upgrade could lose the quorum; see upgradeWhileUnready" -}}
  {{- end -}}
{{- end -}}
{{- with .Values.secrets -}}
  {{- if and .nodeSecret .nodeTls -}}
    {{- fail "set only one of secrets.nodeSecret and secrets.nodeTls" -}}
  {{- end -}}
  {{- if and .users (not (or .nodeSecret .nodeTls)) -}}
    {{- fail "secrets.users requires secrets.nodeSecret or secrets.nodeTls" -}}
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
