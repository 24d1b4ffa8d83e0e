{{- $name := include "sqlrep.name" . -}}
{{- $labels := include "sqlrep.labels" . -}}
{{- $app := include "sqlrep.app" . | fromJson -}}
{{- $scheme := empty .Values.secrets.httpTls | ternary "http" "https" -}}
# The service for the database's clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels: {{ $labels }}
spec:
  {{- if $app.enabled }}
  # A pod is ready only if all its containers are, and a broken application must not hide the nodes.
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{ $labels }}
  ports:
    - {name: {{ $scheme }}, port: 4001}
{{- if .Values.app }}
---
# For clients that would rather depend on the application than meet a node that is down.
apiVersion: v1
kind: Service
metadata:
  name: "{{ $name }}-ready"
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: {{ $scheme }}, port: 4001}
{{- end }}
{{- with $app.port }}
---
# The service for the application's clients. The port's name excludes pods that lack it so far.
apiVersion: v1
kind: Service
metadata:
  name: "{{ $name }}-app"
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: app, port: {{ int . }}, targetPort: app}
{{- end }}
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
