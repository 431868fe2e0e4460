# docs/operations/kubernetes.md explains the installation and the procedures. values.schema.json
# refuses unknown keys and invalid values.

# 3 or 5. To change it later, follow docs/operations/kubernetes.md: members are added and removed by
# commands.
members: 3

image:
  # Required: where you have pushed the image that deploy/package builds.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # sha256:…, which takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# Required: an image with kubectl on its PATH, with a tag. It needs no shell. The chart's jobs store
# certificates with it, and record that the cluster has been created.
kubectlImage: ""
# For example [{name: my-registry}].
imagePullSecrets: []

# The beginning of all names. The default is the release's name, with "-holdfast" unless it has that
# word. Members' addresses contain this name and the domain, so neither can change later.
fullnameOverride: ""
clusterDomain: cluster.local
# "[::]" if pods have IPv6 addresses.
listenAddress: 0.0.0.0

# Further flags of the server, without "--". `holdfast --help-all` lists them. For example:
#   quota-backend-bytes: 8589934592
#   auto-compaction-retention: 1h
settings:
  # The alerts and panels about the latency of requests need this.
  metrics: extensive

tls:
  # Who creates and renews the certificates: job, or cert-manager.
  source: job
  # Further host names and IP addresses by which clients reach the cluster.
  extraNames: []
  extraAddresses: []
  # Of the certificates of the members and of root. The CAs are valid for ten years.
  validityDays: 365
  job:
    # When they are renewed.
    schedule: "17 3 1 * *"
  certManager:
    # Issuers of your own instead of the chart's CAs, such as {name: vault, kind: ClusterIssuer}.
    # They must write ca.crt. Whoever gets a certificate of their CAs can be root, or a member.
    clientIssuerRef: {}
    peerIssuerRef: {}

persistence:
  # Of each member. Kubernetes refuses later changes of these two; resize the claims instead.
  size: 10Gi
  # Every write waits for a sync, so use SSDs. Empty for the default class.
  storageClass: ""

# Encryption of the volumes, as in docs/operations/encryption.md.
encryption:
  # The sources of --encryption-key. The file below is mounted from a Secret. For Vault or a KMS
  # plugin, give vault:https://… or kms:/…, and mount its token or socket with extraVolumes.
  # To change the source, list the new one first, and keep the old one until no member uses it.
  keys: [/etc/holdfast/encryption.key]
  # The Secret with the entry encryption.key. Empty lets a job create one.
  keySecret: ""

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

# The continuous backup of docs/operations/backup.md.
backup:
  # s3://bucket/prefix. Empty disables it.
  url: ""
  # A Secret whose entry backup.key encrypts backups and snapshots. Empty lets a job create one.
  keySecret: ""
  # A Secret with variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT.
  # It needs no keys if serviceAccount.annotations give the pods a role.
  credentialsSecret: ""
  interval: 10s
  fullInterval: 24h
  retentionAge: 168h
  retentionCount: 2
  restore:
    # Fills empty volumes from the backups of this timeline. Remove it when all members are ready:
    # while it is set, a new pod does not start on a volume that has data.
    timeline: ""
    # A second such as 2026-01-31T23:59:59Z. Empty for the newest state.
    at: ""

# These two need the Prometheus operator. The labels are those by which your Prometheus selects.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  # Needs serviceMonitor.enabled.
  enabled: false
  labels: {}
  # Where your team reads docs/operations/runbooks.md. The alerts link to its headings.
  runbookUrl: ""

# Restricts incoming connections. The lists have the form of `from` in a NetworkPolicy. An empty
# list admits nobody but the members.
networkPolicy:
  enabled: true
  # Who may connect to the client port: by default, the pods of this namespace.
  clients:
    - podSelector: {}
  # Who may read the metrics, which need no certificate.
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring

podDisruptionBudget:
  enabled: true

# Members are spread evenly over the values of each label of the nodes.
topologySpread:
  - topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: DoNotSchedule
  - topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway

# A memory limit must leave room for memory-budget-bytes (1 GiB) and for the index of all keys.
resources:
  requests:
    cpu: 250m
    memory: 512Mi

# Of all pods. Where the platform assigns ids, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
# Of all pods.
nodeSelector: {}
tolerations: []

# Of the members.
serviceAccount:
  annotations: {}
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
