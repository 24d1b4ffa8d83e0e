apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sqlrep.name" . | quote }}
  labels: {{ include "sqlrep.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "sqlrep.labels" . }}
