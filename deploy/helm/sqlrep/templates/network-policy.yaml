{{- if .Values.networkPolicy -}}
{{- $labels := include "sqlrep.labels" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sqlrep.name" . | quote }}
  labels: {{ $labels }}
spec:
  podSelector:
    matchLabels: {{ $labels }}
  policyTypes: [Ingress]
  ingress:
    # Raft, and the connections that a standby forwards.
    - from:
        - podSelector:
            matchLabels: {{ $labels }}
    - ports:
        - port: 4001
        {{- with (include "sqlrep.app" . | fromJson).targetPort }}
        - port: {{ int . }}
        {{- end }}
{{- end }}
