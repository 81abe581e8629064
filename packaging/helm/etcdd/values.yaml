# docs/guide/helm.md describes the tasks. values.schema.json rejects unknown keys.

# Allows a release without peer TLS or client authentication. Every pod that reaches it has full access.
insecure: false

# The objects are named RELEASE-nameOverride, or fullnameOverride. Neither can change later.
nameOverride: ""
fullnameOverride: ""

image:
  # The default has a host, so that no node pulls a stranger's image from a public registry.
  repository: localhost/etcdd/etcd
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The number of pods. Change it with Helm, and not with `kubectl scale`.
replicas: 3
# How many of them vote. 0 means 1, 3 or 5: as many as `replicas` allows.
voters: 0
# How many pods found the cluster. It cannot change, and `replicas` cannot fall below it.
founders: 3
clusterDomain: cluster.local
# After a lost quorum: the one pod from whose data the cluster continues. Empty it afterwards.
recoverFrom: ""

# Further flags of etcdd, without the dashes. Quote numbers.
flags:
  auto-compaction-retention: 1h
# Variables of the members, such as the credentials for a bucket.
env: []
envFrom: []

# Each pod's volume. Kubernetes rejects later changes.
storage:
  # By default, an existing release keeps its size, and a new one gets four times the quota plus 2Gi: 10Gi.
  # `helm template` and Argo CD cannot tell the two apart, and use 8Gi.
  size: ""
  className: ""

# Names of Secrets with tls.crt, tls.key and ca.crt.
tls:
  # For the connections between members. It cannot be switched on or off later.
  peerSecret: ""
  # For the client port.
  serverSecret: ""
  # The client certificate of the hook. With authentication, its CN needs the role root.
  clientSecret: ""
  # Whether clients need a certificate from the ca.crt of serverSecret.
  clientCertAuth: true
  # A ConfigMap with the CAs that members trust for clients and peers. By default, they trust the
  # ca.crt of serverSecret and peerSecret. List only your intermediate CAs, and not their root.
  trustBundle:
    configMap: ""
    key: ca.crt
  # Lets cert-manager provide the Secrets that are not named above.
  certManager:
    enabled: false
    # Set this to false for an existing release without peerSecret.
    peers: true
    # An issuer that signs only for this release, and fills in ca.crt. By default, the chart creates one.
    issuerRef: {}
    # Whether that issuer is a root CA. An intermediate CA needs trustBundle instead.
    issuerIsRoot: false
    # Extra names for the server certificate.
    dnsNames: []

# With a Secret, members enable authentication before they serve their first client.
auth:
  rootPasswordSecret: ""
  rootPasswordKey: password

# Admits only members to the peer port, and only pods with the label NAME-client=true to the client port.
networkPolicy:
  enabled: false
  # More sources for the client port, and those for the metrics port, as in a policy's `from`.
  clients: []
  metrics: []

backup:
  # Either a bucket, as in s3://bucket/prefix, or a claim that all pods can write (ReadWriteMany).
  bucket: ""
  claim: ""
  interval: 5m
  keepFor: 168h
  # Public keys of age.
  encryptTo: []
  # Whether empty founders restore the newest backup.
  restore: false
  # A Secret whose key `identity` is a private key of age. It is mounted only with `restore`.
  identitySecret: ""
  # Whether a backup is staged on the node's disk if the volume lacks the space. Never with encryptTo.
  spill: true

# The jobs that run after the installation, and before and after an upgrade or a rollback.
hook:
  enabled: true
  # Whether a ready pod restarts only while all are ready, and members wait after losing all volumes.
  # Helm must be allowed to create a Role for that.
  guardQuorum: true
  # Keep it below Helm's --timeout, so that the job does not outlive a failed upgrade.
  timeoutSeconds: 280
  # Variables of etcdctl, such as ETCDCTL_USER.
  env: []
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 128Mi }

# Objects for the Prometheus Operator.
monitoring:
  podMonitor: false
  rules: false
  labels: {}

# A member keeps its memory below three quarters of the limit.
resources:
  requests: { cpu: 100m, memory: 1Gi }
  limits: { memory: 1Gi }

# What the scheduler does if it cannot spread the pods evenly: ScheduleAnyway or DoNotSchedule.
spread:
  nodes: DoNotSchedule
  zones: ScheduleAnyway
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}

# Leaves the user and group IDs to the platform, as OpenShift requires.
arbitraryUid: false
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise each start would open the data directory to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
  readOnlyRootFilesystem: true
