{{- define "holdfast.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if contains "holdfast" .Release.Name }}{{ .Release.Name }}
{{- else }}{{ .Release.Name }}-holdfast
{{- end }}
{{- end }}

{{/* Labels without versions: claims and selectors cannot change. */}}
{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "holdfast.memberLabels" -}}
{{ include "holdfast.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* The metadata of an object. Takes the context, the suffix of the name, and further labels. */}}
{{- define "holdfast.metadata" -}}
{{- $root := first . -}}
name: {{ include "holdfast.name" $root }}{{ index . 1 }}
namespace: {{ $root.Release.Namespace | quote }}
labels:
  {{- include "holdfast.labels" $root | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
  {{- range slice . 2 }}{{ with . }}{{ toYaml . | nindent 2 }}{{ end }}{{ end }}
{{- end }}

{{- define "holdfast.image" -}}
{{- with .Values.image }}
{{- .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{/* A member's host name is its pod's name in this domain. */}}
{{- define "holdfast.domain" -}}
{{ include "holdfast.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
The names of the largest cluster, as a JSON list. All have certificates from the start, so that a
change from three members to five restarts no pod.
*/}}
{{- define "holdfast.possibleMembers" -}}
{{- $names := list }}
{{- range until 5 }}{{ $names = append $names (printf "%s-%d" (include "holdfast.name" $) .) }}{{ end }}
{{- toJson $names }}
{{- end }}

{{/* The host names in the certificate for clients, as a JSON list. */}}
{{- define "holdfast.serverNames" -}}
{{- $name := include "holdfast.name" . }}
{{- $short := printf "%s.%s" $name .Release.Namespace }}
{{- $full := printf "%s.svc.%s" $short .Values.clusterDomain }}
{{- $members := printf "*.%s" (include "holdfast.domain" .) }}
{{- concat (list $full (printf "%s.svc" $short) $short $name $members) .Values.tls.extraNames | uniq | toJson }}
{{- end }}

{{/* Prometheus' label `job`. With the namespace, equal releases do not get each other's alerts. */}}
{{- define "holdfast.scrapeJob" -}}
{{ .Release.Namespace }}/{{ include "holdfast.name" . }}
{{- end }}

{{/* The Secret with the root key. Empty if only other sources are used. */}}
{{- define "holdfast.encryptionSecret" -}}
{{- if has "/etc/holdfast/encryption.key" .Values.encryption.keys }}
{{- .Values.encryption.keySecret | default (print (include "holdfast.name" .) "-encryption-key") }}
{{- end }}
{{- end }}
