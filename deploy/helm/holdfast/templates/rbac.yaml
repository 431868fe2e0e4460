apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.namespaced" (list . "holdfast-operator") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-operator") | nindent 2 }}
rules:
  # Clusters and moves in other namespaces only get a condition.
  - {apiGroups: [holdfast.io], resources: [holdfastclusters, tenantmoves], verbs: [list, watch]}
  - {apiGroups: [holdfast.io], resources: [tenants], verbs: [get, list, watch, patch]}
  - {apiGroups: [holdfast.io], resources: [tenantrollbacks], verbs: [get, list, watch]}
  - apiGroups: [holdfast.io]
    resources: [holdfastclusters/status, tenantmoves/status, tenantrollbacks/status, tenants/status]
    verbs: [patch]
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create]}
  - {apiGroups: [""], resources: [namespaces], verbs: [get, list]}
  # The zones of the members.
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
  # The Tenants' Secrets: see admission.yaml. The admission plugin
  # OwnerReferencesPermissionEnforcement requires delete for changing an owner.
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, update, delete]}
  - {apiGroups: [kamaji.clastix.io], resources: [datastores], verbs: [get, create, patch, delete]}
  # A DataStore stays while a control plane names it.
  - {apiGroups: [kamaji.clastix.io], resources: [tenantcontrolplanes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "holdfast.namespaced" (list . "holdfast-operator") | nindent 2 }}
rules:
  - {apiGroups: [holdfast.io], resources: [holdfastclusters], verbs: [get, patch]}
  - {apiGroups: [holdfast.io], resources: [tenantmoves], verbs: [get, create, patch, delete]}
  - {apiGroups: [""], resources: [secrets], verbs: [list, patch]}
  - {apiGroups: [""], resources: [configmaps], verbs: [get, create, update]}
  - {apiGroups: [""], resources: [services], verbs: [get, list, create, patch, delete]}
  - {apiGroups: [""], resources: [pods], verbs: [list, watch, delete]}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  # A member on a silent node is marked as not ready.
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, patch, delete]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get, create, patch, delete]}
  # Jobs restore Tenants, open backups and store keyrings. Their results are in their logs.
  - {apiGroups: [""], resources: [pods/log], verbs: [get]}
  - {apiGroups: [batch], resources: [jobs], verbs: [get, list, create, delete]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, create, patch, delete]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [create, patch, delete]}
  - {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [create, patch, delete]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [holdfast-operator], verbs: [get, patch]}
{{- range $kind, $metadata := dict "ClusterRole" "holdfast.metadata" "Role" "holdfast.namespaced" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  {{- include $metadata (list $ "holdfast-operator") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: holdfast-operator}
subjects:
  - {kind: ServiceAccount, name: holdfast-operator, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
{{- /* Roles for consumers. Neither may write a status. The role admin includes edit. */}}
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "get, list, watch, create, update, patch, delete, deletecollection" }}
{{- $label := dict (print "rbac.authorization.k8s.io/aggregate-to-" $role) (toString $.Values.rbac.aggregate) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "holdfast.metadata" (list $ (print "holdfast-tenants-" $role) $label) | nindent 2 }}
rules:
  - {apiGroups: [holdfast.io], resources: [tenants, tenantrollbacks], verbs: [{{ $verbs }}]}
{{- end }}
