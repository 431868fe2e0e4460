# docs/operations/kubernetes.md explains the installation. values.schema.json refuses unknown keys
# and invalid values. A Kubernetes cluster can have one release of this chart.

# Of the operator, and of the clusters that name no image.
image:
  # Required: where you have pushed the image that deploy/package builds.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  # sha256:…, which takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
# For example [{name: my-registry}].
imagePullSecrets: []

# The spec of each HoldfastCluster by its name: see `kubectl explain holdfastcluster.spec`. The
# further key `labels` has the labels by which Tenants select it. `main: null` omits the default.
# Helm never deletes a cluster, even on uninstall.
clusters:
  main:
    members: 3
    # Each member needs a node of its own. For a trial on one node:
    # pod: {distinctNodes: false}
    # Without this selector, no namespace may have Tenants here. {} allows all.
    # allowedNamespaces: {matchLabels: {holdfast.io/tenants: allowed}}

# Members' addresses contain the domain, so it cannot change later.
clusterDomain: cluster.local
# Of the certificates of members and tenants, which are renewed after two thirds of it. Those for
# Cluster API always last 1,200 days.
certificateLifetime: 2160h
# Replaces the CAs of the fleet and of all clusters: see docs/operations/kubernetes-recovery.md.
ca:
  # Raise it by one to create new CAs, which are trusted beside the old ones.
  generation: 1
  # Raise it to the same number when all clients have loaded their new ca.crt. The old CAs then end.
  loadedGeneration: 1

rbac:
  # Lets the roles admin and edit manage the Tenants and TenantRollbacks of their namespace, and the
  # role view read them.
  aggregate: true
  # Confines what the operator writes outside its namespace, with a ValidatingAdmissionPolicy.
  # A second policy refuses the deletion of that namespace while the chart is installed.
  # The policies for Kamaji's control planes are always installed.
  admissionPolicy: true

# The operator's own pods. Tenants are served while it is down.
operator:
  # At most 2. One replica is elected, and both take silent members out of the Services.
  replicas: 2
  # Also log each reconciliation.
  debug: false
  # "[::]" if pods have IPv6 addresses.
  listenAddress: 0.0.0.0
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  # Where the platform assigns ids, set runAsUser and runAsGroup to null.
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}

# These two need the Prometheus operator. The labels are those by which your Prometheus selects.
serviceMonitor:
  # Scrapes the operator and all clusters. A cluster's label `job` is <namespace>/<name>.
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  # Alerts for the operator and each of `clusters`. Needs serviceMonitor.enabled.
  enabled: false
  labels: {}
  # The names of HoldfastClusters that you create without this chart.
  extraClusters: []
  # Where your team reads docs/operations/runbooks.md. The alerts link to its headings.
  runbookUrl: ""
