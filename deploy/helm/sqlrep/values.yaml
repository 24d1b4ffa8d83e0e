# Build the image from deploy/Dockerfile, and push it to your registry. Give each build a new tag.
image: sqlrep:local
imagePullPolicy: IfNotPresent
# Names of Secrets.
imagePullSecrets: []

# Number of voters: 1, 3, 5 or 7. Before you lower it, see docs/applications/kubernetes.md.
# If you change it before the cluster has formed, also delete the pods.
replicas: 3
# `page` or `statement`. It can't be changed after the installation.
mode: page

# An application that runs in the nodes' pods. See docs/applications/kubernetes.md. It is the
# container `app`, and the node is the sidecar `sqlrep`, whose volume and Secrets it can't see.
app: {}
  # image: example/notes:2
  # # The image's ENTRYPOINT, followed by its CMD.
  # command: [notes, serve]
  # # The files that the application opens. The first is the database `default`, and must stay
  # # first. Each other one is the database with its file name, and is created if it is missing.
  # # Their directories, /tmp and /opt/sqlrep are replaced with empty ones. If volumeMounts has a
  # # volume exactly at a database's directory, that volume stays, and gets only a link. All pods
  # # may share it. With FUSE, a database that exists there moves into the cluster.
  # databases: [/data/notes.db]
  # # The Service NAME-app has this port. The application must listen on all addresses. sqlrep uses
  # # 4001, 4002 and 4080.
  # port: 8080
  # # false runs an instance in every pod.
  # singleton: true
  # # true uses FUSE instead of the library, in a privileged container.
  # fuse: false
  # # The program's UID and GID. With the library, the default is the user of podSecurityContext,
  # # not the image's. With FUSE, the default is root with all capabilities, and the daemon, probes,
  # # hooks and `kubectl exec` always run as root. For an entrypoint that starts as root and changes
  # # its user, give podSecurityContext the final user and group instead, and set securityContext
  # # to {runAsUser: 0, runAsNonRoot: false, capabilities: {}}.
  # user: 1000
  # # false runs only the nodes, for example while you load a database.
  # enabled: true
  # # These have Kubernetes' syntax: env, envFrom, imagePullPolicy, lifecycle, livenessProbe,
  # # readinessProbe, resources, securityContext, startupProbe, volumeMounts, volumes, workingDir.
  # # A probe's port must be a number. A singleton's probes pass on a standby, and can't use grpc.
  # # After each takeover, its liveness probe waits for the total time of startupProbe, or for its
  # # own initialDelaySeconds, or else for 60 s.
  # # A hook's command gets the library. A singleton's preStop runs only in the active pod, and its
  # # postStart can only sleep.

# Each node's volume. These values can't be changed after the installation, so expand each
# PersistentVolumeClaim for more space.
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

# true runs the nodes without the required Secrets below. Anyone who can reach the pods then has
# full access to the data. The nodes still reject unknown host names, such as an Ingress's. To allow
# one, set SQLREP_HTTP_ALLOW_HOST in extraEnv, which replaces the chart's list of NAME.NAMESPACE.
allowUnauthenticated: false

# Names of existing Secrets in the release's namespace. One Secret can serve several purposes. The
# chart requires `users`, and `nodeSecret` or `nodeTls`. Without them, it prints how to create them.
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
  # Enables authentication. Key: users.json. The probes send no credentials, so the file must have
  # the entry {"username": "*", "perms": ["ready"]}, and --http-verify-client can't be used. The
  # optional keys username and password are the credentials for `kubectl exec … /sqlrep`.
  users: ""
  # Credentials for the backup. Each key is both an environment variable, such as AWS_ACCESS_KEY_ID,
  # and a file in /etc/sqlrep/backup. Put a URL that contains a password in the key SQLREP_BACKUP.
  # For a credentials file, put the variable with its path in extraEnv.
  backup: ""
  # Encrypts the backup with an identity file from age-keygen. Key: backup-key. Keep a copy.
  backupKey: ""

backup:
  # Destination of the continuous backup, such as s3://bucket/app. If it has another cluster's
  # backup, a new cluster without restoreFrom stays unready. Set restoreFrom, and delete the pods.
  # To keep more history, run `sqlrep settings backup_retention=168h`.
  url: ""
  # The backup that a new cluster starts from. With the same value as `url`, a cluster that has lost
  # all its volumes restores itself. A directory must exist, even for the first installation.
  restoreFrom: ""
  # An existing ReadWriteMany claim that all pods mount at /backup, for file:///backup.
  claimName: ""

# More flags for `sqlrep node`, such as --backup-interval=10s. They are passed literally. With
# `app`, they override the chart's --mount-reads=lease and the library's --mount-begin=immediate.
extraArgs: []
# More environment variables, as NAME: "value".
extraEnv: {}

# Kubernetes restarts ready pods even while another one is down, which can cost the quorum. An
# upgrade therefore fails while a node other than the last is down, and needs permission to get
# pods. Set this to upgrade anyway.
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
# Another port needs a NetworkPolicy of your own. Not every network enforces policies.
networkPolicy: false

# `required` runs each node on a different machine. `preferred` lets nodes share a machine.
antiAffinity: required
nodeSelector: {}
tolerations: []
podLabels: {}
# For example, to let Prometheus collect /metrics from port 4001, as a user who has `status`.
podAnnotations: {}
# An existing service account, for example one with a cloud role for the backup.
serviceAccountName: ""
