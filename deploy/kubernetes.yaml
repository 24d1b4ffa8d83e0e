# Runs three nodes, each with its own volume: kubectl apply -f deploy/kubernetes.yaml
# Clients inside the Kubernetes cluster reach a ready node at http://sqlrep:4001.
# This example has no TLS, users or backup: EVERY POD in the Kubernetes cluster can read and change
# the data. For production, use the chart in deploy/helm/sqlrep.
apiVersion: v1
kind: Service
metadata:
  name: sqlrep
  labels: {app: sqlrep}
spec:
  selector: {app: sqlrep}
  ports:
    - {name: http, port: 4001}
---
# Headless service for peer discovery. It resolves to all pods, including pods that aren't ready.
apiVersion: v1
kind: Service
metadata:
  name: sqlrep-nodes
  labels: {app: sqlrep}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: sqlrep}
  ports:
    - {name: raft, port: 4002}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sqlrep
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: sqlrep}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sqlrep
spec:
  serviceName: sqlrep-nodes
  replicas: 3
  # Start the pods in parallel, because a new cluster forms only when all three are running.
  # An update then ignores unready pods, so change the template only while all are ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: sqlrep}
  template:
    metadata:
      labels: {app: sqlrep}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # The service's variables would start with SQLREP_, like the node's settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: sqlrep}
      containers:
        - name: sqlrep
          # Build deploy/Dockerfile, then load the image into the cluster or push it to a registry.
          image: sqlrep:local
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Anyone who can reach the pods has full access.
            - {name: SQLREP_ALLOW_UNAUTHENTICATED, value: "true"}
            # Without authentication, a node rejects unknown host names. Names that are a single
            # label, or end in .svc or .local, need no listing.
            - name: SQLREP_HTTP_ALLOW_HOST
              value: "sqlrep.$(POD_NAMESPACE),sqlrep-nodes.$(POD_NAMESPACE),\
                $(POD_NAME).sqlrep-nodes.$(POD_NAMESPACE)"
          args:
            - node
            - --mode=page
            - --node-id=$(POD_NAME)
            - --data-dir=/data/node
            # [::0.0.0.0] stands for all interfaces, with IPv6, IPv4 or both.
            - --http-addr=[::0.0.0.0]:4001
            - --http-adv-addr=$(POD_NAME).sqlrep-nodes:4001
            - --raft-addr=[::0.0.0.0]:4002
            - --raft-adv-addr=$(POD_NAME).sqlrep-nodes:4002
            - --join=sqlrep-nodes:4002
            - --bootstrap-expect=3
            - --memory=512MiB
          # The 256 MiB above --memory are for idempotency keys, the binary's code and file caches.
          resources:
            requests: {cpu: 250m, memory: 768Mi}
            limits: {memory: 768Mi}
          ports:
            - {name: http, containerPort: 4001}
            - {name: raft, containerPort: 4002}
          # A node serves no HTTP until it has opened its data. A restart would only repeat that
          # work, so the threshold is practically unlimited.
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 1000000
          # /health also succeeds during a restore, while the node catches up, and without a quorum.
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
