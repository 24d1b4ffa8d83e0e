# A client on each machine, and volumes for backups and files that all machines share.
apiVersion: v1
kind: Namespace
metadata: {name: $namespace}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: client}
spec:
  selector:
    matchLabels: {role: client}
  template:
    metadata:
      labels: {role: client}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: client
          image: $image
          command: [sleep, infinity]
          volumeMounts: [{name: backup, mountPath: /backup}]
      volumes: [{name: backup, persistentVolumeClaim: {claimName: backup}}]
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $namespace}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Gi}
  hostPath: {path: "$shared", type: Directory}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: backup}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: $namespace
  resources:
    requests: {storage: 1Gi}
---
# A pod can't mount one claim twice, so the application's files have their own.
apiVersion: v1
kind: PersistentVolume
metadata: {name: $namespace-files}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Gi}
  hostPath: {path: "$shared", type: Directory}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: $namespace-files
  resources:
    requests: {storage: 1Gi}
