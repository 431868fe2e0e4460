{{- if .Values.rbac.admissionPolicy -}}
# RBAC cannot limit the operator to the objects that it has created. This policy does so for writes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-operator") | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: [{{ .Release.Namespace | quote }}]}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [secrets], operations: [CREATE, UPDATE, DELETE]}
      - {apiGroups: [kamaji.clastix.io], apiVersions: ["*"], resources: [datastores], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
    - name: operator
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:holdfast-operator'
  validations:
    - expression: >-
        [dyn(object), dyn(oldObject)].all(o, o == null ||
          o.metadata.?labels[?'app.kubernetes.io/managed-by'].orValue('') == 'holdfast-operator')
      message: the operator may write only objects with the label app.kubernetes.io/managed-by=holdfast-operator
      reason: Forbidden
    # Secrets of other types can be tokens of service accounts or nodes.
    - expression: >-
        request.resource.resource != 'secrets' || dyn(object) == null ||
          dyn(object).type in ['Opaque', 'kubernetes.io/tls', 'cluster.x-k8s.io/secret']
      message: the operator may not write Secrets of this type
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-operator") | nindent 2 }}
spec:
  policyName: holdfast-operator
  validationActions: [Deny]
---
# Deleting the namespace would delete the volumes of all clusters, and cannot be cancelled.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-namespace") | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [namespaces], operations: [DELETE]}
  validations:
    - expression: oldObject.metadata.name != '{{ .Release.Namespace }}' || has(oldObject.metadata.deletionTimestamp)
      message: this namespace has the volumes and keys of Holdfast's clusters, so uninstall the chart first
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- include "holdfast.metadata" (list . "holdfast-namespace") | nindent 2 }}
spec:
  policyName: holdfast-namespace
  validationActions: [Deny]
{{- end }}
