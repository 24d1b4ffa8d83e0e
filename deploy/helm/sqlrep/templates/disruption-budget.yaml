apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sqlrep.name" . | quote }}
  labels: {{ include "sqlrep.labels" . }}
spec:
  # No unhealthyPodEvictionPolicy: a pod whose application crashes still has a working voter.
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "sqlrep.labels" . }}
