# Build the image from deploy/Dockerfile, and push it to your registry. Give each build a new tag.
image: sqlrep:local
imagePullPolicy: IfNotPresent
# Names of Secrets.
imagePullSecrets: []

# Number of voters: 1, 3, 5 or 7. Before you lower it, see "Kubernetes" in docs/operating/deployment.md.
replicas: 3
# `page` or `statement`. It can't be changed after the installation.
mode: page

# An application that runs in the nodes' pods. See docs/applications/kubernetes.md.
app: {}
  # image: example/notes:2
  # # The image's ENTRYPOINT, followed by its CMD.
  # command: [notes, serve]
  # # The files that the application opens. Each directory is replaced with an empty one, unless
  # # volumeMounts has a volume exactly there. All pods may share that volume.
  # databases: [/data/notes.db]
  # # The Service NAME-app has this port. The application must listen on all addresses.
  # port: 8080
  # # false runs an instance in every pod.
  # singleton: true
  # # true uses FUSE instead of the library, in a privileged container.
  # fuse: false
  # # The program's UID and GID. With FUSE, it otherwise runs as root, with all capabilities.
  # user: 1000
  # # false runs only the nodes, for example while you load a database.
  # enabled: true
  # # These have Kubernetes' syntax: env, envFrom, imagePullPolicy, lifecycle, livenessProbe,
  # # readinessProbe, resources, securityContext, startupProbe, volumeMounts, volumes, workingDir.

# Each node's volume. These values can't be changed after the installation.
storage:
  size: 10Gi
  # Empty selects the default storage class.
  className: ""

# The node's --memory. The container's memory request and limit are the sum of these two values.
memoryMiB: 1024
# For what --memory doesn't include: idempotency keys, the binary's code and file caches.
memoryOverheadMiB: 256
# The container's resources other than memory.
resources:
  requests:
    cpu: 500m

# Names of existing Secrets in the release's namespace. An empty name turns the feature off.
secrets:
  # Enables HTTPS. Keys: tls.crt and tls.key. The certificate should be valid for the names that
  # clients use, and for *.NAME-nodes.NAMESPACE.svc, which the nodes advertise.
  httpTls: ""
  # Enables TLS between nodes with a shared secret. Key: secret.
  nodeSecret: ""
  # Enables TLS between nodes with a certificate instead. Keys: tls.crt, tls.key and ca.crt. The
  # certificate must be valid for NAME-nodes.NAMESPACE.svc, as a server and as a client. Every
  # certificate from that CA can join the cluster, so use a dedicated CA.
  nodeTls: ""
  # Enables authentication, and requires nodeSecret or nodeTls. Key: users.json. The file must have
  # the entry {"username": "*", "perms": ["ready"]}, or no pod passes its readiness probe.
  users: ""
  # Credentials for the backup. Each key is both an environment variable, such as AWS_ACCESS_KEY_ID,
  # and a file in /etc/sqlrep/backup. Put a URL that contains a password in the key SQLREP_BACKUP.
  backup: ""
  # Encrypts the backup with an identity file from age-keygen. Key: backup-key. Keep a copy.
  backupKey: ""

backup:
  # Destination of the continuous backup, such as s3://bucket/app.
  url: ""
  # The backup that a new cluster starts from. With the same value as `url`, a cluster that has lost
  # all its volumes restores itself.
  restoreFrom: ""
  # An existing ReadWriteMany claim that all pods mount at /backup, for file:///backup/app.
  claimName: ""

# More flags for `sqlrep node`, such as --backup-retention=168h. They are passed literally.
extraArgs: []
# More environment variables, as NAME: "value".
extraEnv: {}

# Kubernetes restarts ready pods even while another one is down, which can cost the quorum. An
# upgrade therefore fails while a node other than the last is down. Set this to upgrade anyway.
upgradeWhileUnready: false

# Also applies to the application. Set a key to null to remove it, as for the three IDs on OpenShift.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# Overrides for the node's container, which has a read-only root and no capabilities.
securityContext: {}
# Lets only the release's own pods reach the Raft port. The HTTP and application ports stay open.
networkPolicy: false

# `required` runs each node on a different machine. `preferred` lets nodes share a machine.
antiAffinity: required
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
# An existing service account, for example one with a cloud role for the backup.
serviceAccountName: ""
