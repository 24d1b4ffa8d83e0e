apiVersion: v1
kind: ConfigMap
metadata:
  name: "{{ include "sqlrep.name" . }}-nodes"
  labels: {{ include "sqlrep.labels" . }}
data:
  # In the pods' template, a change of this number would restart every voter.
  replicas: {{ int .Values.replicas | quote }}
  # The next upgrade checks that these files keep their databases.
  files: {{ (include "sqlrep.app" . | fromJson).names | join " " | quote }}
