{{/* The name and the labels of an object. Takes the context, the name, and further labels. */}}
{{- define "holdfast.metadata" -}}
{{- $root := first . -}}
name: {{ index . 1 | quote }}
labels:
  app.kubernetes.io/name: holdfast-operator
  app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $root.Release.Service }}
  helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
  {{- range slice . 2 }}{{ with . }}{{ toYaml . | nindent 2 }}{{ end }}{{ end }}
{{- end }}

{{/* The same with the release's namespace. */}}
{{- define "holdfast.namespaced" -}}
{{ include "holdfast.metadata" . }}
namespace: {{ (first .).Release.Namespace | quote }}
{{- end }}

{{- define "holdfast.image" -}}
{{- with .Values.image }}
{{- required "image.repository is required: where you have pushed Holdfast's image" .repository }}
{{- if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end }}
{{- end }}

{{/* The names of the clusters that are not null, as a JSON list. */}}
{{- define "holdfast.clusters" -}}
{{- $names := list }}
{{- range $name, $spec := .Values.clusters }}
{{- if kindIs "map" $spec }}{{ $names = append $names $name }}{{ end }}
{{- end }}
{{- toJson $names }}
{{- end }}
