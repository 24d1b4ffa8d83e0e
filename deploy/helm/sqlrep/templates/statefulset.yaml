{{- include "sqlrep.validate" . -}}
{{- $name := include "sqlrep.name" . -}}
{{- $labels := include "sqlrep.labels" . -}}
{{- $nodes := printf "%s-nodes.%s.svc" $name .Release.Namespace -}}
{{- $secrets := .Values.secrets -}}
{{- $scheme := empty $secrets.httpTls | ternary "HTTP" "HTTPS" -}}
{{- $memory := dict "memory" (printf "%dMi" (add .Values.memoryMiB .Values.memoryOverheadMiB)) -}}
{{- $resources := dict "requests" $memory "limits" (deepCopy $memory) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  serviceName: "{{ $name }}-nodes"
  replicas: {{ int .Values.replicas }}
  # Start the pods in parallel, because a new cluster forms only when all of them are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{- merge (fromYaml $labels) (default dict .Values.podLabels) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # The last node to stop may need 45 s to complete the backup.
      terminationGracePeriodSeconds: 90
      automountServiceAccountToken: false
      # The service's variables could start with SQLREP_, like the node's settings.
      enableServiceLinks: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{ $labels }}
            {{- end }}
      containers:
        - name: sqlrep
          image: {{ quote .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          {{- with $secrets.backup }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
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
            - --http-addr=0.0.0.0:4001
            - --http-adv-addr=$(POD_NAME).{{ $nodes }}:4001
            - --raft-addr=0.0.0.0:4002
            - --raft-adv-addr=$(POD_NAME).{{ $nodes }}:4002
            - --join={{ $nodes }}:4002
            - --bootstrap-expect={{ int .Values.replicas }}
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
            {{- range .Values.extraArgs }}
            - {{ include "sqlrep.literal" . }}
            {{- end }}
          resources: {{- merge $resources (default dict .Values.resources) | toYaml | nindent 12 }}
          ports:
            - {name: http, containerPort: 4001}
            - {name: raft, containerPort: 4002}
          # A node serves no HTTP until it has opened its data. A restart would only repeat that
          # work, so the threshold is practically unlimited.
          startupProbe:
            httpGet: {path: /health, port: http, scheme: {{ $scheme }}}
            periodSeconds: 5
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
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
      {{- if or .Values.backup.claimName (compact (values $secrets)) }}
      volumes:
        {{- range $key, $secret := $secrets }}
        {{- if $secret }}
        - name: secret-{{ kebabcase $key }}
          # Mode 0440. The files belong to root and to fsGroup.
          secret: {secretName: {{ quote $secret }}, defaultMode: 288}
        {{- end }}
        {{- end }}
        {{- with .Values.backup.claimName }}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
