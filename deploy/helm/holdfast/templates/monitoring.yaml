{{- if .Values.serviceMonitor.enabled -}}
apiVersion: v1
kind: Service
metadata:
  {{- include "holdfast.namespaced" (list . "holdfast-operator") | nindent 2 }}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: holdfast-operator}
  ports:
    - {name: metrics, port: 8080}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "holdfast.namespaced" (list . "holdfast" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  # Of these Services, only the headless ones have the port.
  selector:
    matchExpressions:
      - {key: app.kubernetes.io/name, operator: In, values: [holdfast, holdfast-operator]}
  endpoints:
    - port: metrics
      scheme: http
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The rules need a job for each cluster.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_holdfast_io_cluster]
          regex: (.+)
          targetLabel: job
          replacement: {{ .Release.Namespace }}/$1
        # A pod's address changes with each restart, and would begin new series.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- else if .Values.prometheusRule.enabled }}
{{- fail "prometheusRule.enabled needs serviceMonitor.enabled, which sets the label job" }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
{{- $namespace := printf `namespace="%s"` .Release.Namespace }}
{{- $files := dict "holdfast" (.Files.Get "files/operator-rules.yml" | replace `namespace="holdfast"` $namespace) }}
{{- range concat (include "holdfast.clusters" . | fromJsonArray) .Values.prometheusRule.extraClusters }}
{{- /* files/rules.yml is a link to deploy/prometheus/rules.yml. `helm package` copies the file. */}}
{{- $job := printf `job="%s/%s"` $.Release.Namespace . }}
{{- $_ := set $files (print "holdfast-" .) ($.Files.Get "files/rules.yml" | replace `job="holdfast"` $job) }}
{{- end }}
{{- range $name, $text := $files }}
{{- $rules := fromYaml $text }}
{{- range required "files/rules.yml has no rules: it must link to deploy/prometheus/rules.yml" $rules.groups }}
{{- range .rules }}
{{- /* Alertmanager routes by this label, which aggregations drop. */}}
{{- $_ := set . "labels" (merge (dict "namespace" $.Release.Namespace) (.labels | default dict)) }}
{{- if and $.Values.prometheusRule.runbookUrl (dig "annotations" "runbook_url" "" .) }}
{{- $url := regexReplaceAll "^[^#]+" .annotations.runbook_url $.Values.prometheusRule.runbookUrl }}
{{- $_ := set .annotations "runbook_url" $url }}
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "holdfast.namespaced" (list $ $name $.Values.prometheusRule.labels) | nindent 2 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
