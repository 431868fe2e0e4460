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
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- /* The rules of clusters are named holdfast-<cluster>. */}}
  {{- include "holdfast.namespaced" (list . "holdfast" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    - name: holdfast-operator
      rules:
        - alert: HoldfastOperatorNoLeader
          expr: absent(holdfast_operator_leader{namespace="{{ .Release.Namespace }}"} == 1)
          for: 10m
          labels: {severity: warning, namespace: {{ .Release.Namespace | quote }}}
          annotations:
            summary: No replica of Holdfast's operator runs the controllers.
            description: >-
              Tenants are served, but no certificate is renewed and no member is replaced. Check the
              pods and the log of the Deployment holdfast-operator.
{{- range concat (include "holdfast.clusters" . | fromJsonArray) .Values.prometheusRule.extraClusters | uniq }}
{{- /* files/rules.yml is a link to deploy/prometheus/rules.yml. `helm package` copies the file. */}}
{{- $job := printf `job="%s/%s"` $.Release.Namespace . }}
{{- $rules := $.Files.Get "files/rules.yml" | fromYaml }}
{{- range required "files/rules.yml has no rules: it must link to deploy/prometheus/rules.yml" $rules.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (replace `job="holdfast"` $job .expr) }}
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
  {{- include "holdfast.namespaced" (list $ (print "holdfast-" .) $.Values.prometheusRule.labels) | nindent 2 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
