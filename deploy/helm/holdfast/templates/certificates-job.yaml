{{- /*
holdfastctl writes certificates to a volume in memory, and kubectl stores them as Secrets. Neither
image needs a shell. Keys never pass through Helm, so its release records do not contain them.
In each Secret, ca.crt is the CA that verifies the other side.
*/}}

{{- /* Takes a dict with root, suffix, secrets (names and their files), steps, and ca. */}}
{{- define "holdfast.certificateJob" -}}
{{- $root := .root }}
{{- $name := include "holdfast.name" $root }}
{{- $generators := list }}
{{- range $secret, $files := .secrets }}
{{- $generators = append $generators (dict "name" $secret "files" $files) }}
{{- end }}
{{- $options := dict "disableNameSuffixHash" true "labels" (include "holdfast.labels" $root | fromYaml) -}}
backoffLimit: 6
template:
  metadata:
    labels:
      {{- include "holdfast.labels" $root | nindent 6 }}
      app.kubernetes.io/component: certificates
    annotations:
      kustomization: |
        {{- toYaml (dict "secretGenerator" $generators "generatorOptions" $options) | nindent 8 }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ $name }}{{ .suffix }}
    {{- include "holdfast.pod" $root | nindent 4 }}
    initContainers:
      {{- range .steps }}
      {{- include "holdfast.step" (concat (list $root (first .) "/usr/local/bin/holdfastctl" "cert") . (list "--out=/work/certs")) | nindent 6 }}
        volumeMounts:
          - {name: work, mountPath: /work}
          {{- if $.ca }}
          - {name: ca, mountPath: /ca, readOnly: true}
          {{- end }}
      {{- end }}
    containers:
      {{- /* Each pod is another field manager, so a CA that exists is a conflict, and stays. */}}
      {{- $conflicts := .ca | ternary "--force-conflicts" "--field-manager=$(POD_UID)" }}
      {{- include "holdfast.step" (list $root "store" "kubectl" "apply" "--server-side" $conflicts "--kustomize=/work") | nindent 6 }}
        env:
          - name: POD_UID
            valueFrom:
              fieldRef: {fieldPath: metadata.uid}
        volumeMounts:
          - {name: work, mountPath: /work}
          - {name: kustomization, mountPath: /work/kustomization.yaml, subPath: kustomization.yaml}
    volumes:
      - name: work
        emptyDir: {medium: Memory, sizeLimit: 4Mi}
      - name: kustomization
        downwardAPI:
          items:
            - path: kustomization.yaml
              fieldRef: {fieldPath: "metadata.annotations['kustomization']"}
      {{- if .ca }}
      - name: ca
        secret:
          secretName: {{ $name }}-ca
          defaultMode: 288 # 0440
      {{- end }}
{{- end }}

{{- $name := include "holdfast.name" . }}
{{- $rule := dict "apiGroups" (list "") "resources" (list "secrets") "verbs" (list "get" "create" "patch") }}

{{- /* The files of the Secrets that are created once, by the suffix of their names. */}}
{{- $permanent := dict }}
{{- if not .Values.backup.keySecret }}
{{- $_ := set $permanent "-backup-key" (list "certs/backup.key") }}
{{- end }}
{{- if and (include "holdfast.encryptionSecret" .) (not .Values.encryption.keySecret) }}
{{- $_ := set $permanent "-encryption-key" (list "certs/encryption.key") }}
{{- end }}
{{- if eq .Values.tls.source "job" }}
{{- $files := list }}
{{- range list "server" "client" "peer" }}
{{- $files = concat $files (list (printf "certs/%s-ca.crt" .) (printf "certs/%s-ca.key" .)) }}
{{- end }}
{{- $_ := set $permanent "-ca" $files }}
{{- end }}

{{- range $suffix, $files := $permanent }}
{{- if not (lookup "v1" "Secret" $.Release.Namespace (print $name $suffix)) }}
{{- range include "holdfast.possibleMembers" $ | fromJsonArray }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" .) }}
{{- fail (printf "the Secret %s%s is missing, and is not generated anew while the volume data-%s exists: create it from your copy" $name $suffix .) }}
{{- end }}
{{- end }}
{{- /* Not for a running release: its clients and backups need the keys that were lost. */}}
{{- $installed := lookup "v1" "ConfigMap" $.Release.Namespace $name }}
{{- $events := empty $installed | ternary "pre-install,pre-upgrade" "pre-install" }}
{{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- $secrets := dict (print $name $suffix) $files }}
---
{{ include "holdfast.account" (dict "root" $ "suffix" $suffix "annotations" $hook "rules" (list (merge (dict "resourceNames" (keys $secrets)) $rule))) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "holdfast.metadata" (list $ $suffix) | nindent 2 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
spec:
  {{- include "holdfast.certificateJob" (dict "root" $ "suffix" $suffix "secrets" $secrets "steps" (list (list "create-ca")) "ca" false) | nindent 2 }}
{{- end }}
{{- end }}

{{- if eq .Values.tls.source "job" }}
{{- $flags := list "--ca-dir=/ca" (printf "--validity=%dh" (mul .Values.tls.validityDays 24)) }}
{{- $hosts := concat (include "holdfast.serverNames" . | fromJsonArray) .Values.tls.extraAddresses }}
{{- $secrets := dict }}
{{- $_ := set $secrets (print $name "-server") (list "tls.crt=certs/server/server.crt" "tls.key=certs/server/server.key" "ca.crt=certs/server/client-ca.crt") }}
{{- $_ := set $secrets (print $name "-root") (list "tls.crt=certs/client-root.crt" "tls.key=certs/client-root.key" "ca.crt=certs/server/server-ca.crt") }}
{{- $peers := list "create-peer" }}
{{- range include "holdfast.possibleMembers" . | fromJsonArray }}
{{- $peers = append $peers (printf "%s=%s.%s" . . (include "holdfast.domain" $)) }}
{{- $_ := set $secrets (print . "-peer") (list (printf "tls.crt=certs/%s/peer.crt" .) (printf "tls.key=certs/%s/peer.key" .) (printf "ca.crt=certs/%s/peer-ca.crt" .)) }}
{{- end }}
{{- $steps := list (concat (list "create-client" "root") $flags) (concat $peers $flags) (concat (list "create-server" (print "server=" (join "," $hosts))) $flags) }}
{{- $job := include "holdfast.certificateJob" (dict "root" . "suffix" "-certificates" "secrets" $secrets "steps" $steps "ca" true) }}
---
{{ include "holdfast.account" (dict "root" . "suffix" "-certificates" "rules" (list (merge (dict "resourceNames" (keys $secrets | sortAlpha)) $rule))) }}
---
{{ include "holdfast.job" (list . "-certificates" $job) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "holdfast.metadata" (list . "-certificates") | nindent 2 }}
spec:
  schedule: {{ quote .Values.tls.job.schedule }}
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}
{{- end }}
