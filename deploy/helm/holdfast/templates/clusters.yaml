{{- range include "holdfast.clusters" . | fromJsonArray }}
{{- $spec := get $.Values.clusters . }}
---
apiVersion: holdfast.io/v1alpha1
kind: HoldfastCluster
metadata:
  {{- include "holdfast.namespaced" (list $ . $spec.labels) | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- omit $spec "labels" | toYaml | nindent 2 }}
{{- end }}
