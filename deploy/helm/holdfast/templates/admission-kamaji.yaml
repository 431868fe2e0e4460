{{- /* These policies match nothing unless Kamaji is installed. */}}
{{- define "holdfast.kamajiUsers" -}}
failurePolicy: Fail
matchConstraints:
  resourceRules:
    # Kamaji migrates from the DataStore that the status names.
    - apiGroups: [kamaji.clastix.io]
      apiVersions: ["*"]
      resources: [tenantcontrolplanes, tenantcontrolplanes/status]
      operations: [CREATE, UPDATE]
variables:
  # The DataStores of the new and of the old object.
  - name: named
    expression: >-
      [dyn(object), dyn(oldObject)].map(o, o == null ? [] :
        [o.?spec.?dataStore.orValue(''), o.?status.?storage.?dataStoreName.orValue('')] +
        o.?spec.?dataStoreOverrides.orValue([]).map(it, it.?dataStore.orValue('')))
  # Only these are checked, so that an older control plane can still be migrated and deleted.
  - name: added
    expression: variables.named[0].filter(name, !(name in variables.named[1]))
{{- end -}}
# Whoever names a DataStore can become root of its tenant. The name tenant--NAMESPACE--NAME says
# whose it is, even before it exists. A namespace that contains "--" has no such names.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-names") | nindent 2 }}
spec:
  {{- include "holdfast.kamajiUsers" . | nindent 2 }}
  validations:
    - expression: >-
        variables.added.all(name, !name.matches('^tenant--.+--') ||
          name.split('--')[1] == request.namespace)
      message: the DataStore belongs to another namespace's Tenant
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-names") | nindent 2 }}
spec:
  policyName: holdfast-kamaji-names
  validationActions: [Deny]
---
# A name can also be shortened by a hash, and a namespace can be created again for another owner.
# The tenant's Service has the name of the DataStore, is older, and has the UID of the namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-services") | nindent 2 }}
spec:
  paramKind: {apiVersion: v1, kind: Service}
  {{- include "holdfast.kamajiUsers" . | nindent 2 }}
  validations:
    - expression: >-
        !(params.metadata.name in variables.added) ||
          params.metadata.?labels[?'holdfast.io/namespace-uid'].orValue('') == dyn(namespaceObject.metadata).uid
      messageExpression: >-
        'holdfast.io/namespace-uid' in params.metadata.labels ?
          "the DataStore belongs to another namespace's Tenant; if yours has that name, see its condition" :
          "Holdfast's operator has not checked this DataStore since its upgrade: try again in a minute"
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-services") | nindent 2 }}
spec:
  policyName: holdfast-kamaji-services
  paramRef:
    namespace: {{ .Release.Namespace | quote }}
    selector: {matchExpressions: [{key: holdfast.io/tenant, operator: Exists}]}
    parameterNotFoundAction: Allow
  validationActions: [Deny]
---
# Kamaji deletes the keys of a deleted control plane, unless its finalizer was removed before. The
# parameters are the Tenants of the control plane's namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-retain") | nindent 2 }}
spec:
  paramKind: {apiVersion: holdfast.io/v1alpha1, kind: Tenant}
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [kamaji.clastix.io], apiVersions: ["*"], resources: [tenantcontrolplanes], operations: [DELETE]}
  variables:
    - name: isRetaining
      expression: >-
        params.spec.?deletionPolicy.orValue('Retain') == 'Retain' &&
          (has(params.metadata.deletionTimestamp) || namespaceObject.status.phase == 'Terminating')
    - name: named
      expression: >-
        [oldObject.?spec.?dataStore.orValue('')] +
          dyn(oldObject).?spec.?dataStoreOverrides.orValue([]).map(it, it.?dataStore.orValue(''))
  validations:
    - expression: >-
        !variables.isRetaining || !(params.?status.?serviceName.orValue('none') in variables.named) ||
          !('finalizer.kamaji.clastix.io' in oldObject.metadata.?finalizers.orValue([]))
      messageExpression: >-
        'Kamaji would delete the keys of a Tenant with deletionPolicy Retain. For the next step, run: kubectl -n ' +
          params.metadata.namespace + ' describe tenant ' + params.metadata.name
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-kamaji-retain") | nindent 2 }}
spec:
  policyName: holdfast-kamaji-retain
  paramRef: {selector: {}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
