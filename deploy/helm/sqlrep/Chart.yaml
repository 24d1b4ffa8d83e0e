apiVersion: v2
name: sqlrep
description: A replicated SQLite server for high availability
type: application
version: 0.3.0
kubeVersion: ">=1.25.0-0"
