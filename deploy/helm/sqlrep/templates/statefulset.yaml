{{- include "sqlrep.validate" . -}}
{{- $name := include "sqlrep.name" . -}}
{{- $labels := include "sqlrep.labels" . -}}
{{- $secrets := .Values.secrets -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  serviceName: "{{ $name }}-nodes"
  replicas: {{ int .Values.replicas }}
  # Start the pods in parallel, because a new cluster forms only when all of them are running.
  # With this policy, a rollback also replaces a pod that never became ready.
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
      # The last node to stop may need 45 s to complete the backup. An application stops before it.
      terminationGracePeriodSeconds: {{ ternary 120 90 $app.enabled }}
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
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        {{- /* `helm upgrade --reuse-values` has only the defaults of the installed chart. */}}
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        {{- end }}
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
      {{- if $app.enabled }}
      initContainers:
        - name: copy-binary
          {{- include "sqlrep.container" . | nindent 10 }}
          args: [copy-binary, /opt/sqlrep/]
          volumeMounts:
            - {name: sqlrep-binary, mountPath: /opt/sqlrep}
        # A sidecar starts before the application, stops after it, and runs even if it can't start.
        - restartPolicy: Always
          {{- include "sqlrep.node" . | nindent 10 }}
      containers:
        - {{ include "sqlrep.app.container" . | indent 10 | trim }}
      {{- else }}
      containers:
        - {{ include "sqlrep.node" . | indent 10 | trim }}
      {{- end }}
      {{- if or $app.enabled .Values.backup.claimName (compact (values $secrets)) }}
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
        {{- if $app.enabled }}
        {{- range $app.emptyDirs }}
        - {name: {{ . }}, emptyDir: {}}
        {{- end }}
        {{- range $app.volumes }}
        - {{ toJson . }}
        {{- end }}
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
