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

{{/* The first map with the keys of the second. Unlike `merge`, this replaces whole values. */}}
{{- define "sqlrep.override" -}}
{{- $result := first . | deepCopy -}}
{{- range $key, $value := last . -}}
  {{- $_ := set $result $key $value -}}
{{- end -}}
{{- toJson $result -}}
{{- end -}}

{{- define "sqlrep.unprivileged" -}}
{allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end -}}

{{/* Connections still arrive until every machine has removed a stopping pod from the Service. */}}
{{- define "sqlrep.linger" -}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}
lifecycle: {preStop: {sleep: {seconds: 3}}}
{{- end -}}
{{- end -}}
