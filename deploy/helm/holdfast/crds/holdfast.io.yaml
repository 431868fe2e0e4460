# The output of `holdfast-operator crds`. Do not edit.
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: holdfastclusters.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: HoldfastCluster
    plural: holdfastclusters
    shortNames:
    - hfc
    singular: holdfastcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: State
      type: string
    - jsonPath: .status.members
      name: Members
      type: integer
    - jsonPath: .status.readyMembers
      name: Healthy
      type: integer
    - jsonPath: .status.leader
      name: Leader
      type: string
    - jsonPath: .status.conditions[?(@.type=="Spread")].reason
      name: Placement
      type: string
    - jsonPath: .status.conditions[?(@.type=="BackedUp")].reason
      name: Backup
      type: string
    - jsonPath: .status.free.bytes
      name: Free
      type: string
    - jsonPath: .status.conditions[?(@.type=="Finalized")].reason
      name: Upgrade
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A Holdfast cluster. Deleting the object keeps its volumes and keys.
        properties:
          spec:
            description: One Raft group, which stores tenants. It counts only in the operator's namespace.
            properties:
              allowedNamespaces:
                description: |-
                  The namespaces whose Tenants may be placed here, and whose pods may connect. If it is
                  absent, none may. The empty selector allows all.
                nullable: true
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                    items:
                      description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies to.
                          type: string
                        operator:
                          description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                          type: string
                        values:
                          description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                    type: object
                type: object
              backup:
                description: The continuous backup of all tenants.
                nullable: true
                properties:
                  credentialsSecret:
                    description: A Secret with the variables of the store, such as AWS_ACCESS_KEY_ID.
                    nullable: true
                    type: string
                  keySecret:
                    description: |-
                      A Secret whose entry backup.key encrypts backups. By default, the operator creates
                      `<cluster>-backup-key`.
                    nullable: true
                    type: string
                  url:
                    description: |-
                      An `s3://`, `az://` or `gs://` URL, or `file://` on a shared volume. Give each cluster its own.
                      Intervals and retention are `settings`, such as backup-interval.
                    pattern: ^(s3|az|gs|file)://.+
                    type: string
                required:
                - url
                type: object
              capacity:
                default:
                  connections: 10000
                  namespacePercent: 100
                  tenants: 1000
                description: What tenants may reserve in this cluster.
                properties:
                  bytes:
                    description: The sum of the tenants' quotas. The default is half of storage.size.
                    pattern: ^[1-9][0-9]{0,5}[MGT]i?$
                    type: string
                  connections:
                    default: 10000
                    description: The sum of the tenants' connections. A change restarts one member at a time.
                    format: uint32
                    maximum: 1000000.0
                    minimum: 0.0
                    type: integer
                  namespacePercent:
                    default: 100
                    description: How much of bytes, connections and tenants one namespace may reserve, with retained tenants.
                    format: uint32
                    maximum: 100.0
                    minimum: 1.0
                    type: integer
                  tenants:
                    default: 1000
                    description: The number of tenants.
                    format: uint32
                    maximum: 1000000.0
                    minimum: 0.0
                    type: integer
                type: object
              drain:
                default: false
                description: Moves all tenants to other clusters, and places no new ones here.
                type: boolean
              encryption:
                default:
                  keys: []
                description: The root keys that encrypt the data volumes.
                properties:
                  keySecret:
                    description: |-
                      A Secret with the entry encryption.key. By default, the operator creates
                      `<cluster>-encryption-key`.
                    nullable: true
                    type: string
                  keys:
                    default: []
                    description: |-
                      The sources of --encryption-key. The default is /etc/holdfast/encryption.key, from
                      keySecret. For `vault:URL` or `kms:SOCKET`, mount the token or socket with pod.volumes.
                      To change the source, list the new one first, and keep the old one until no member uses it.
                    items:
                      type: string
                    type: array
                type: object
              image:
                description: The image of the members. The default is the operator's.
                nullable: true
                type: string
              members:
                default: 3
                description: 'The number of voting members: 1, 3, 5 or 7. A single member is down during an upgrade.'
                format: uint32
                minimum: 0.0
                type: integer
                x-kubernetes-validations:
                - message: must be 1, 3, 5 or 7
                  rule: self in [1, 3, 5, 7]
              networkPolicy:
                default:
                  clients: []
                description: Restricts incoming connections.
                properties:
                  clients:
                    default: []
                    description: Who may connect, besides this namespace and allowedNamespaces, as `from` in a NetworkPolicy.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  enabled:
                    description: The default is true.
                    nullable: true
                    type: boolean
                  metrics:
                    description: Who may read the metrics, besides this namespace. The default is the namespace `monitoring`.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    nullable: true
                    type: array
                type: object
              paused:
                default: false
                description: |-
                  Keeps the operator from changing the cluster's pods, volumes and membership. It still
                  reports the status, renews certificates, and manages Tenants.
                type: boolean
              pod:
                default:
                  affinity: {}
                  annotations: {}
                  env: []
                  imagePullSecrets: []
                  ipv6: false
                  labels: {}
                  nodeSelector: {}
                  tolerations: []
                  volumeMounts: []
                  volumes: []
                description: Options of the members' pods. A change restarts one member at a time.
                properties:
                  affinity:
                    default: {}
                    description: As in a pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Further annotations. Change one to restart the members.
                    type: object
                  distinctNodes:
                    description: |-
                      Whether each member needs a node of its own. Set false for a trial with fewer nodes than
                      members. The default is true, except in a cluster that already runs without this rule.
                    nullable: true
                    type: boolean
                  env:
                    default: []
                    description: As in a container.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  imagePullSecrets:
                    default: []
                    description: As in a pod.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  ipv6:
                    default: false
                    description: Whether pods have IPv6 addresses.
                    type: boolean
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Further labels.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    default: {}
                    description: As in a pod.
                    type: object
                  priorityClassName:
                    description: As in a pod.
                    nullable: true
                    type: string
                  resources:
                    description: As in a container. The default requests 250m of CPU and 512Mi of memory.
                    nullable: true
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  securityContext:
                    description: Replaces the default, which has user and group 65532, where the platform assigns ids.
                    nullable: true
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  serviceAccountName:
                    description: An account of your own, for example with a cloud role for the backup.
                    nullable: true
                    type: string
                  shutdownDelaySeconds:
                    description: |-
                      How long a member serves after its pod is deleted, so that it leaves all Services first. The
                      default, 10, suits 100 tenants. Add a second for every further 20.
                    format: uint32
                    maximum: 600.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  tolerations:
                    default: []
                    description: As in a pod.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  topologySpreadConstraints:
                    description: As in a pod. By default, members must be spread over nodes, and should be over zones.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    nullable: true
                    type: array
                  volumeMounts:
                    default: []
                    description: As in a container.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  volumes:
                    default: []
                    description: As in a pod.
                    items:
                      description: An object that is validated where it is used.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                type: object
              podDisruptionBudget:
                description: Whether a PodDisruptionBudget limits evictions to one member. The default is true.
                nullable: true
                type: boolean
              restore:
                description: |-
                  Founds the cluster from the backup if it has no data claims. The empty object selects the
                  newest state. A cluster that has claims only reports the condition Restorable.
                nullable: true
                properties:
                  abandon:
                    default: []
                    description: |-
                      The newest timelines, whose later writes are given up. `timeline` and `at` need this, unless
                      `timeline` is the newest. The reason RestoreOutdated names the value.
                    items:
                      type: string
                    type: array
                  at:
                    description: A second such as 2026-01-31T23:59:59Z. The default is the newest state.
                    nullable: true
                    type: string
                  timeline:
                    description: The timeline, from `holdfastctl backup list`. The default is the newest.
                    maxLength: 64
                    minLength: 1
                    nullable: true
                    type: string
                type: object
              service:
                default:
                  annotations: {}
                  extraNames: []
                  internalAnnotations: {}
                  tenantTypes: []
                description: The Service that has the cluster's name.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: The annotations of the Service.
                    type: object
                  extraNames:
                    default: []
                    description: Further host names and IP addresses for the server certificate.
                    items:
                      type: string
                    type: array
                  internalAnnotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: |-
                      The annotations that make a load balancer internal on this platform. The serviceType
                      InternalLoadBalancer needs them.
                    type: object
                  tenantTypes:
                    default: []
                    description: |-
                      What Tenants may choose as serviceType: NodePort, LoadBalancer, InternalLoadBalancer.
                      networkPolicy.clients must admit their clients.
                    items:
                      type: string
                    type: array
                  type:
                    description: ClusterIP (the default), NodePort or LoadBalancer.
                    nullable: true
                    pattern: ^(ClusterIP|NodePort|LoadBalancer)$
                    type: string
                type: object
              settings:
                default: {}
                description: Further flags of the server, without "--". `holdfast --help-all` lists them.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              storage:
                default:
                  auditSize: 5Gi
                  size: 10Gi
                description: The volumes of each member.
                properties:
                  auditSize:
                    default: 5Gi
                    description: The size of the audit log's volume, which is kept when its member is replaced or removed.
                    pattern: ^[1-9][0-9]{0,5}[MGT]i?$
                    type: string
                  size:
                    default: 10Gi
                    description: The size of the data volume. Existing volumes grow, and never shrink.
                    pattern: ^[1-9][0-9]{0,5}[MGT]i?$
                    type: string
                  storageClassName:
                    description: The class of new volumes. Every write waits for a sync, so use SSDs.
                    nullable: true
                    type: string
                type: object
              upgrade:
                default:
                  finalizeAfter: 168h
                description: When an upgrade is finalized. Until then, the previous image can be set again.
                properties:
                  finalizeAfter:
                    default: 168h
                    description: |-
                      How long all members must be healthy on the new release without a break, such as 168h, or
                      Never.
                    pattern: ^([0-9]{1,6}[smh]|Never)$
                    type: string
                  finalizeLevel:
                    description: |-
                      Finalizes an upgrade to at most this format level as soon as all members are healthy. The
                      condition Finalized names the level.
                    format: uint32
                    maximum: 1000.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                type: object
            type: object
            x-kubernetes-validations:
            - message: restore needs backup.url
              rule: '!has(self.restore) || has(self.backup)'
          status:
            description: What the operator last observed.
            nullable: true
            properties:
              caStep:
                description: The step of the CAs that all members have loaded. Each replacement has three steps.
                format: uint32
                minimum: 0.0
                nullable: true
                type: integer
              conditions:
                default: []
                description: |-
                  `Available`: the cluster has a quorum. `Ready`: all members are also healthy and as specified.
                  `BackedUp`: the continuous backup works. `Finalized`: the format level is that of the release.
                  `Spread`: no single node or zone has a quorum.
                  `Recoverable`: the recovery secret and the backup suffice. `Restorable`: the backup that
                  `restore` selects was opened. `CAsCurrent`: no replacement of the CAs is in progress.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
              formatLevel:
                default: 0
                description: The format level. Tenants cannot move to a cluster with a lower one.
                format: uint32
                minimum: 0.0
                type: integer
              free:
                description: The part of spec.capacity that no tenant has reserved.
                nullable: true
                properties:
                  bytes:
                    description: The sum of further quotas.
                    type: string
                  connections:
                    description: The sum of further connections.
                    format: int64
                    type: integer
                  tenants:
                    description: The number of further tenants.
                    format: int64
                    type: integer
                required:
                - bytes
                - connections
                - tenants
                type: object
              leader:
                description: The leader's pod.
                nullable: true
                type: string
              members:
                default: 0
                description: The number of members, with learners.
                format: uint32
                minimum: 0.0
                type: integer
              observedGeneration:
                description: The generation that the conditions describe.
                format: int64
                nullable: true
                type: integer
              readyMembers:
                default: 0
                description: The number of members that are ready and have caught up.
                format: uint32
                minimum: 0.0
                type: integer
              tenants:
                description: The number of the operator's tenants in this cluster or moving to it, with retained ones.
                format: uint32
                minimum: 0.0
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: HoldfastCluster
        type: object
        x-kubernetes-validations:
        - message: the name must begin with a letter, and have at most 40 letters, digits and hyphens
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')
        - message: the name must not be holdfast, end with -members or -peer, or begin with holdfast-operator or tenant-
          rule: '!self.metadata.name.matches(''-(members|peer)$|^holdfast$|^holdfast-operator|^tenant-'')'
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tenants.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Tenant
    plural: tenants
    singular: tenant
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.cluster
      name: Cluster
      type: string
    - jsonPath: .status.quota
      name: Quota
      type: string
    - jsonPath: .status.endpoint
      name: Endpoint
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: An etcd of its own in a Holdfast cluster, with a stable address and a Secret.
        properties:
          spec:
            description: The desired state of a tenant.
            properties:
              clientCA:
                default:
                  generation: 1
                  minGeneration: 1
                description: Replaces the CA of the tenant's clients.
                properties:
                  generation:
                    default: 1
                    description: Raise it to get a new CA, and a certificate of that CA in the Secret.
                    format: uint32
                    maximum: 1000000.0
                    minimum: 1.0
                    type: integer
                  minGeneration:
                    default: 1
                    description: Raise it when all clients have new certificates. Those of the earlier CA then stop working.
                    format: uint32
                    maximum: 1000000.0
                    minimum: 1.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: minGeneration cannot be above generation
                  rule: self.minGeneration <= self.generation
              clusterSelector:
                default: {}
                description: The clusters on which the tenant may be placed. A change does not move it.
                properties:
                  matchLabels:
                    additionalProperties:
                      maxLength: 63
                      type: string
                    description: The labels that a cluster must have.
                    maxProperties: 8
                    type: object
                    x-kubernetes-validations:
                    - message: the name of a label has at most 317 characters
                      rule: self.all(name, size(name) <= 317)
                type: object
              connections:
                default: 200
                description: |-
                  The connections to each member. They are reserved in the cluster's capacity. A Kubernetes
                  API server keeps about 60, and one for each CustomResourceDefinition. The limit is twice as
                  high, because watches keep an old connection open.
                format: int64
                maximum: 1000000.0
                minimum: 1.0
                type: integer
              deletionPolicy:
                default: Retain
                description: |-
                  What deleting this object does. With `Retain`, the tenant keeps its data, its clients and
                  its capacity, and a new Tenant of this name gets it back. `Delete` closes the tenant, and
                  removes its data after 24 hours.
                enum:
                - Retain
                - Delete
                type: string
              limits:
                additionalProperties:
                  format: int64
                  maximum: 1000000000000000.0
                  minimum: 1.0
                  type: integer
                description: Further limits by name, such as `keys`. They can only lower those of the platform.
                maxProperties: 16
                type: object
                x-kubernetes-validations:
                - message: the name of a limit has at most 32 characters
                  rule: self.all(name, size(name) <= 32)
              quota:
                description: |-
                  The size of all revisions that are not compacted, such as `500Mi`. It is reserved in the
                  cluster's capacity. Without it, a tenant keeps its quota. A new one gets 256Mi, or that of
                  `restoreFrom`.
                maxLength: 8
                nullable: true
                pattern: ^[1-9][0-9]{0,5}(k|M|G|T|Ki|Mi|Gi|Ti)$
                type: string
              restoreFrom:
                description: |-
                  Fills a new tenant from the continuous backup of another. The Secret appears afterwards.
                  It has no effect if the Tenant gets an existing tenant.
                nullable: true
                properties:
                  at:
                    description: 'A second in UTC, such as `2026-01-31T23:59:59Z`. Default: the newest backup.'
                    maxLength: 20
                    nullable: true
                    pattern: ^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$
                    type: string
                  tenant:
                    description: The name of a present or retained Tenant of this namespace.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - tenant
                type: object
              secret:
                default:
                  format: Plain
                description: The Secret with the credentials, in the namespace of this object.
                properties:
                  format:
                    default: Plain
                    description: |-
                      `Plain` has `ca.crt`, `tls.crt`, `tls.key` and `endpoint`, for the user `root`. `ClusterAPI`
                      has the Secrets `NAME-apiserver-etcd-client` and `NAME-etcd`, for the user `kube-apiserver`.
                      `Kamaji` is `Plain`, with a DataStore that is named like `status.serviceName`.
                    enum:
                    - Plain
                    - ClusterAPI
                    - Kamaji
                    type: string
                  name:
                    description: 'The name of the Secret, or for `ClusterAPI` that of the Cluster. Default: the Tenant''s name.'
                    maxLength: 200
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                type: object
              serviceType:
                description: |-
                  `NodePort`, `LoadBalancer` or `InternalLoadBalancer` for clients outside of Kubernetes, if
                  the cluster permits it. They must resolve the name in `status.endpoint` to
                  `status.externalAddress`.
                maxLength: 20
                nullable: true
                pattern: ^(NodePort|LoadBalancer|InternalLoadBalancer)$
                type: string
            type: object
            x-kubernetes-validations:
            - message: restoreFrom cannot be added or changed; create another Tenant
              rule: '!has(self.restoreFrom) || (has(oldSelf.restoreFrom) && self.restoreFrom == oldSelf.restoreFrom)'
          status:
            description: The observed state of a tenant. Changing it gives no access to anything.
            nullable: true
            properties:
              clientCAGenerations:
                description: The generations of the operator's CAs that the tenant trusts. The Secret has the last.
                items:
                  format: uint32
                  minimum: 0.0
                  type: integer
                type: array
              cluster:
                description: The HoldfastCluster that has the tenant.
                nullable: true
                type: string
              conditions:
                default: []
                description: '`Ready` is true if the tenant is served as the spec says.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
              endpoint:
                description: The URL for clients. A move does not change it.
                nullable: true
                type: string
              externalAddress:
                description: The load balancer's `host:port`, or `:port` on the nodes.
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              predecessors:
                description: Other tenants that have had this name, as values for the annotation `holdfast.io/adopt`.
                items:
                  type: string
                type: array
              quota:
                description: The quota in effect.
                nullable: true
                type: string
              serviceName:
                description: The name of the tenant's Service in the operator's namespace, and of its DataStore.
                nullable: true
                type: string
              tenantName:
                description: The name of the tenant in its cluster.
                nullable: true
                type: string
              uid:
                description: The UID of the tenant in its cluster and in backups.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Tenant
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tenantmoves.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: TenantMove
    plural: tenantmoves
    singular: tenantmove
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.tenant.name
      name: Tenant
      type: string
    - jsonPath: .status.sourceCluster
      name: Source
      type: string
    - jsonPath: .status.targetCluster
      name: Target
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: One live move of a tenant to another cluster. It counts only in the operator's namespace.
        properties:
          spec:
            description: The order to move a tenant.
            properties:
              abort:
                default: false
                description: Aborts the move, unless the target has opened. Deleting this object does the same.
                type: boolean
              accept:
                description: |-
                  The risks that must not stop the move, such as `backup`. The message of a move that is
                  aborted or waits names them.
                items:
                  maxLength: 32
                  type: string
                maxItems: 16
                type: array
              hold:
                default: false
                description: Keeps the move in the phase `Following`, in which the source serves.
                type: boolean
              targetCluster:
                description: |-
                  The HoldfastCluster to move to, regardless of the Tenant's `clusterSelector`. It must allow
                  the namespace and have free capacity. Default: the one that a new tenant would get.
                maxLength: 63
                minLength: 1
                nullable: true
                type: string
              tenant:
                description: The present or retained Tenant to move.
                properties:
                  name:
                    description: The name of the Tenant.
                    maxLength: 253
                    minLength: 1
                    type: string
                  namespace:
                    description: The namespace of the Tenant.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  namespaceUid:
                    description: The UID of the namespace. It is only needed if that namespace was deleted.
                    maxLength: 64
                    nullable: true
                    type: string
                required:
                - name
                - namespace
                type: object
            required:
            - tenant
            type: object
            x-kubernetes-validations:
            - message: tenant cannot be changed
              rule: self.tenant == oldSelf.tenant
            - message: targetCluster cannot be changed
              rule: has(self.targetCluster) == has(oldSelf.targetCluster) && (!has(self.targetCluster) || self.targetCluster == oldSelf.targetCluster)
            - message: an abort cannot be withdrawn
              rule: self.abort || !oldSelf.abort
          status:
            description: The observed state of a move.
            nullable: true
            properties:
              conditions:
                default: []
                description: '`Complete` is true when the tenant has moved. Otherwise it has the progress or the obstacle.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: The tenant is not served while `Fenced` or `Aborting`. `Moved` and `Aborted` are final.
                enum:
                - Pending
                - Copying
                - Following
                - Fenced
                - Aborting
                - Aborted
                - Moved
                type: string
              sourceCluster:
                description: The HoldfastCluster that had the tenant.
                nullable: true
                type: string
              targetCluster:
                description: The HoldfastCluster that receives it.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: TenantMove
        type: object
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: tenantrollbacks.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: TenantRollback
    plural: tenantrollbacks
    singular: tenantrollback
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.tenant
      name: Tenant
      type: string
    - jsonPath: .spec.at
      name: At
      type: string
    - jsonPath: .status.conditions[?(@.type=="Complete")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Gives a Tenant the keys that it had at an earlier second, and discards all later writes. It runs once.
        properties:
          spec:
            description: The order to roll a tenant back.
            properties:
              at:
                description: A second in UTC, such as `2026-01-31T23:59:59Z`.
                maxLength: 20
                pattern: ^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$
                type: string
              tenant:
                description: The name of a Tenant in this namespace.
                maxLength: 253
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                type: string
            required:
            - at
            - tenant
            type: object
            x-kubernetes-validations:
            - message: a TenantRollback cannot be changed; create one with another name
              rule: self == oldSelf
          status:
            description: The observed state of a rollback. Changing it does not repeat the rollback.
            nullable: true
            properties:
              conditions:
                default: []
                description: '`Complete` is true when the tenant serves the earlier keys.'
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 8
                type: array
              isFinal:
                default: false
                description: The order has ended, with or without success.
                type: boolean
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: TenantRollback
        type: object
    served: true
    storage: true
    subresources:
      status: {}
