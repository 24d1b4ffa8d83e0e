# Forms a new cluster from the volume of a stopped node. Replace IMAGE and CLAIM, as described under
# "Recovering from quorum loss" in docs/applications/kubernetes.md.
apiVersion: v1
kind: Pod
metadata:
  name: sqlrep-recover
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # Must be the node's user.
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    runAsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: sqlrep
      image: IMAGE
      args: [recover, --new-cluster, /data/node]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: CLAIM}
