{{/* What the containers with sqlrep's own image have in common. */}}
{{- define "sqlrep.container" -}}
{{- $memory := dict "memory" (printf "%dMi" (add .Values.memoryMiB .Values.memoryOverheadMiB)) -}}
{{- $resources := dict "requests" $memory "limits" (deepCopy $memory) -}}
{{- $security := set (include "sqlrep.unprivileged" . | fromYaml) "readOnlyRootFilesystem" true -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
resources: {{- merge $resources (default dict .Values.resources) | toYaml | nindent 2 }}
securityContext: {{ include "sqlrep.override" (list $security .Values.securityContext) }}
{{- end -}}

{{/*
The names of a node that it would reject as a Host header without authentication. It accepts the
other forms, which are a single label, or end in .svc or .local.
*/}}
{{- define "sqlrep.hosts" -}}
{{- $name := include "sqlrep.name" . -}}
{{- $pod := printf "$(POD_NAME).%s-nodes" $name -}}
{{- $hosts := list $pod -}}
{{- range list $name (print $name "-ready") (print $name "-nodes") $pod -}}
  {{- $hosts = append $hosts (print . "." $.Release.Namespace) -}}
{{- end -}}
{{- join "," $hosts -}}
{{- end -}}

{{/* The node's container. */}}
{{- define "sqlrep.node" -}}
{{- $name := include "sqlrep.name" . -}}
{{- $nodes := printf "%s-nodes.%s.svc" $name .Release.Namespace -}}
{{- $secrets := .Values.secrets -}}
{{- $scheme := empty $secrets.httpTls | ternary "HTTP" "HTTPS" -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
{{- /* These are variables, so that both extraEnv and extraArgs can override them. */ -}}
{{- $env := dict -}}
{{- if $secrets.httpTls -}}
  {{- /* For the commands of `kubectl exec`. */ -}}
  {{- $_ := set $env "SQLREP_ADDR" (printf "https://$(POD_NAME).%s:4001" $nodes) -}}
  {{- $_ := set $env "SQLREP_CA_CERT" "/etc/sqlrep/http-tls/tls.crt" -}}
{{- end -}}
{{- if .Values.allowUnauthenticated -}}
  {{- /* Unlike a flag, the variable doesn't stop a release that doesn't know it. */ -}}
  {{- $_ := set $env "SQLREP_ALLOW_UNAUTHENTICATED" "true" -}}
{{- end -}}
{{- if not $secrets.users -}}
  {{- $_ := set $env "SQLREP_HTTP_ALLOW_HOST" (include "sqlrep.hosts" .) -}}
{{- end -}}
{{- if gt (len $app.files) 1 -}}
  {{- $_ := set $env "SQLREP_DATABASES" "true" -}}
{{- end -}}
{{- if $app.enabled -}}
  {{- $_ := set $env "SQLREP_MOUNT_MODE" "0660" -}}
  {{- $_ := set $env "SQLREP_MOUNT_READS" "lease" -}}
  {{- $_ := set $env "SQLREP_MOUNT_BEGIN" (ternary "deferred" "immediate" $app.fuse) -}}
{{- end -}}
name: sqlrep
{{ include "sqlrep.container" . }}
{{- with $secrets.backup }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  - name: POD_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: SQLREP_BOOTSTRAP_EXPECT
    valueFrom: {configMapKeyRef: {name: "{{ $name }}-nodes", key: replicas}}
  {{- with $secrets.users }}
  {{- /* For the commands of `kubectl exec`. */}}
  - name: SQLREP_USER
    valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username, optional: true}}
  - name: SQLREP_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password, optional: true}}
  {{- end }}
  {{- range $variable, $value := $env }}
  {{- if not (hasKey (default dict $.Values.extraEnv) $variable) }}
  - {name: {{ $variable }}, value: {{ quote $value }}}
  {{- end }}
  {{- end }}
  {{- with .Values.backup.url }}
  - name: SQLREP_BACKUP
    value: {{ include "sqlrep.literal" . }}
  {{- end }}
  {{- with .Values.backup.restoreFrom }}
  - name: SQLREP_RESTORE_FROM
    value: {{ include "sqlrep.literal" . }}
  {{- end }}
  {{- range $variable, $value := .Values.extraEnv }}
  - name: {{ quote $variable }}
    value: {{ include "sqlrep.literal" $value }}
  {{- end }}
args:
  - node
  - --mode={{ .Values.mode }}
  - --node-id=$(POD_NAME)
  - --data-dir=/data/node
  - --http-addr=[::0.0.0.0]:4001
  - --http-adv-addr=$(POD_NAME).{{ $nodes }}:4001
  - --raft-addr=[::0.0.0.0]:4002
  - --raft-adv-addr=$(POD_NAME).{{ $nodes }}:4002
  - --join={{ $nodes }}:4002
  - --memory={{ int .Values.memoryMiB }}MiB
  {{- if $secrets.httpTls }}
  - --http-cert=/etc/sqlrep/http-tls/tls.crt
  - --http-key=/etc/sqlrep/http-tls/tls.key
  {{- end }}
  {{- if $secrets.nodeSecret }}
  - --node-secret=/etc/sqlrep/node-secret/secret
  {{- end }}
  {{- if $secrets.nodeTls }}
  - --node-cert=/etc/sqlrep/node-tls/tls.crt
  - --node-key=/etc/sqlrep/node-tls/tls.key
  - --node-ca-cert=/etc/sqlrep/node-tls/ca.crt
  - --node-verify-server-name={{ $nodes }}
  {{- end }}
  {{- if $secrets.users }}
  - --auth=/etc/sqlrep/users/users.json
  {{- end }}
  {{- if $secrets.backupKey }}
  - --backup-key=/etc/sqlrep/backup-key/backup-key
  {{- end }}
  {{- if $app.enabled }}
  - --mount={{ (first $app.files).marker }}
  {{- range rest $app.files }}
  - --mount-database={{ base .path }}={{ .marker }}
  {{- end }}
  {{- end }}
  {{- range .Values.extraArgs }}
  - {{ include "sqlrep.literal" . }}
  {{- end }}
ports:
  - {name: http, containerPort: 4001}
  - {name: raft, containerPort: 4002}
{{- if not $app.enabled }}
{{ include "sqlrep.linger" . }}
{{- end }}
# A node serves no HTTP until it has opened its data. A restart would only repeat that
# work, so the threshold is practically unlimited. An application starts after this probe.
startupProbe:
  httpGet: {path: {{ ternary "/readyz" "/health" $app.enabled }}, port: http, scheme: {{ $scheme }}}
  periodSeconds: 1
  timeoutSeconds: 5
  failureThreshold: 1000000
# /health needs no permission, and also succeeds during a restore and without a quorum.
livenessProbe:
  httpGet: {path: /health, port: http, scheme: {{ $scheme }}}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
  periodSeconds: 2
  timeoutSeconds: 2
# Secrets are mounted as whole directories, because Kubernetes doesn't update a subPath.
volumeMounts:
  - {name: data, mountPath: /data}
  {{- range $key, $secret := $secrets }}
  {{- if $secret }}
  - name: secret-{{ kebabcase $key }}
    mountPath: /etc/sqlrep/{{ kebabcase $key }}
    readOnly: true
  {{- end }}
  {{- end }}
  {{- if .Values.backup.claimName }}
  - {name: backup, mountPath: /backup}
  {{- end }}
  {{- if and $app.enabled $app.isApart }}
  - {name: sqlrep-mounts, mountPath: /run/sqlrep}
  {{- else if $app.enabled }}
  {{- range $directory, $volume := $app.directories }}
  - {name: {{ $volume }}, mountPath: /run/{{ $volume }}}
  {{- end }}
  {{- end }}
{{- end -}}
