{{- /* What values.schema.json cannot express, or not with a helpful message. */}}
{{- if not .Values.image.repository }}
{{- fail "image.repository is empty: push the image that deploy/package builds to your registry, and give its name without the tag" }}
{{- end }}
{{- if .Values.image.repository | splitList "/" | last | contains ":" }}
{{- fail "image.repository has a tag: give that as image.tag" }}
{{- end }}
{{- if not .Values.kubectlImage }}
{{- fail "kubectlImage is empty: give an image that has kubectl, with its tag" }}
{{- end }}

{{- /* The name of a CronJob has at most 52 characters, and ours ends with "-certificates". */}}
{{- $name := include "holdfast.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,37}[a-z0-9])?$" $name) }}
{{- fail (printf "the name %q must begin with a letter, and have at most 39 lower-case letters, digits and hyphens: set fullnameOverride" $name) }}
{{- end }}

{{- $own := "^(name|data-dir|profile|config-file|force-new-cluster|allow-plaintext|(listen|advertise|initial-advertise)-.*-urls|initial-cluster.*|discovery.*|backup-.*|encryption-key|(peer-)?(cert-file|key-file|trusted-ca-file|client-cert-auth|auto-tls))$" }}
{{- range $flag, $_ := .Values.settings }}
{{- if regexMatch $own $flag }}
{{- fail (printf "settings.%s is not permitted, because the chart determines this flag: remove it" $flag) }}
{{- end }}
{{- end }}

{{- with .Values.backup }}
{{- if and .restore.timeline (not .url) }}
{{- fail "backup.restore.timeline needs backup.url" }}
{{- end }}
{{- if and .restore.at (not .restore.timeline) }}
{{- fail "backup.restore.at needs backup.restore.timeline, which `holdfastctl backup list` prints" }}
{{- end }}
{{- end }}

{{- if and .Values.prometheusRule.enabled (not .Values.serviceMonitor.enabled) }}
{{- fail "prometheusRule.enabled needs serviceMonitor.enabled: the rules select its metrics" }}
{{- end }}

{{- with .Values.tls.certManager }}
{{- if and (or .clientIssuerRef .peerIssuerRef) (ne $.Values.tls.source "cert-manager") }}
{{- fail "the issuers in tls.certManager need tls.source=cert-manager" }}
{{- end }}
{{- $defaults := dict "kind" "Issuer" "group" "cert-manager.io" }}
{{- $client := merge (dict) .clientIssuerRef $defaults (dict "name" (print $name "-client-ca")) }}
{{- $peer := merge (dict) .peerIssuerRef $defaults (dict "name" (print $name "-peer-ca")) }}
{{- if deepEqual $client $peer }}
{{- fail "tls.certManager has one issuer for clients and members, so a client could act as a member: give two" }}
{{- end }}
{{- end }}

{{- /* Another source has other CAs, so members and clients would refuse each other. */}}
{{- $settings := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $source := dig "data" "tls-source" .Values.tls.source $settings }}
{{- if ne $source .Values.tls.source }}
{{- fail (printf "tls.source cannot change from %s to %s: keep it, or move the data to a new release" $source .Values.tls.source) }}
{{- end }}
