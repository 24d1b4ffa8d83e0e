{{- $name := include "sqlrep.name" . -}}
{{- $labels := include "sqlrep.labels" . -}}
# The service for clients, which selects the ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: {{ if .Values.secrets.httpTls }}https{{ else }}http{{ end }}, port: 4001}
---
# Headless service for peer discovery. It resolves to all pods, including pods that aren't ready.
apiVersion: v1
kind: Service
metadata:
  name: "{{ $name }}-nodes"
  labels: {{ $labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: raft, port: 4002}
