{{- $name := include "holdfast.name" . }}
{{- $domain := include "holdfast.domain" . }}
{{- $backup := .Values.backup }}

{{- /* The flags that the server and the restore have in common. */}}
{{- define "holdfast.identityFlags" -}}
- --name=$(POD_NAME)
{{- /* A member must own its directory, and the volume's root belongs to the system's root. */}}
- --data-dir=/var/lib/holdfast/data
- --initial-advertise-peer-urls=https://$(POD_NAME).{{ include "holdfast.domain" . }}:2380
- --initial-cluster=$(MEMBERS)
- --initial-cluster-token={{ .Release.Namespace }}.{{ include "holdfast.name" . }}
{{- with .Values.backup.url }}
- {{ print "--backup-url=" . | quote }}
{{- end }}
- --backup-key-file=/etc/holdfast/backup.key
- {{ join "," .Values.encryption.keys | print "--encryption-key=" | quote }}
{{- end }}

{{- define "holdfast.memberContainer" -}}
{{- $name := include "holdfast.name" . -}}
image: {{ include "holdfast.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  {{- /* Only a member without data reads these two, so a change of them must restart no pod. */}}
  - name: MEMBERS
    valueFrom:
      configMapKeyRef: {name: {{ $name }}, key: members}
  - name: ETCD_INITIAL_CLUSTER_STATE
    valueFrom:
      configMapKeyRef: {name: {{ $name }}, key: state, optional: true}
  {{- /* For `kubectl exec`. Whoever may do that can also run `holdfastctl recover root`. */}}
  - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:2379"}
  - {name: ETCDCTL_CACERT, value: /etc/holdfast/admin/ca.crt}
  - {name: ETCDCTL_CERT, value: /etc/holdfast/admin/tls.crt}
  - {name: ETCDCTL_KEY, value: /etc/holdfast/admin/tls.key}
  {{- with .Values.extraEnv }}{{ toYaml . | nindent 2 }}{{ end }}
{{- with .Values.backup.credentialsSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/holdfast}
  - {name: keys, mountPath: /etc/holdfast, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
resources: {{ toJson .Values.resources }}
{{ include "holdfast.containerSecurity" . }}
{{- end -}}

apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
---
# The job of bootstrap.yaml adds the entry `state`.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
data:
  {{- $members := list }}
  {{- range until (int .Values.members) }}
  {{- $members = append $members (printf "%s-%d=https://%s-%d.%s:2380" $name . $name . $domain) }}
  {{- end }}
  members: {{ join "," $members }}
  tls-source: {{ .Values.tls.source }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}-members
  # No member is ready before a majority runs. Upgrades still restart one member at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "holdfast.memberLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "holdfast.memberLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict "kubectl.kubernetes.io/default-container" "holdfast") .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "holdfast.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpread }}
      topologySpreadConstraints:
        {{- range . }}
        - topologyKey: {{ quote .topologyKey }}
          whenUnsatisfiable: {{ .whenUnsatisfiable }}
          maxSkew: 1
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              {{- include "holdfast.memberLabels" $ | nindent 14 }}
        {{- end }}
      {{- end }}
      {{- if $backup.restore.timeline }}
      initContainers:
        - name: restore
          command: [/usr/local/bin/holdfastctl, backup, restore]
          args:
            {{- include "holdfast.identityFlags" . | nindent 12 }}
            - --timeline={{ $backup.restore.timeline }}
            {{- with $backup.restore.at }}
            - --at={{ . }}
            {{- end }}
            # Clients that have seen later revisions then list again.
            - --bump-revision=1000000000
            - --mark-compacted
          {{- include "holdfast.memberContainer" . | nindent 10 }}
      {{- end }}
      containers:
        - name: holdfast
          command: [/usr/local/bin/holdfast]
          args:
            {{- include "holdfast.identityFlags" . | nindent 12 }}
            - --listen-client-urls=https://{{ .Values.listenAddress }}:2379
            - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
            - --cert-file=/etc/holdfast/server/tls.crt
            - --key-file=/etc/holdfast/server/tls.key
            - --trusted-ca-file=/etc/holdfast/server/ca.crt
            - --client-cert-auth
            - --listen-peer-urls=https://{{ .Values.listenAddress }}:2380
            - --peer-cert-file=/etc/holdfast/$(POD_NAME)/tls.crt
            - --peer-key-file=/etc/holdfast/$(POD_NAME)/tls.key
            - --peer-trusted-ca-file=/etc/holdfast/$(POD_NAME)/ca.crt
            - --peer-client-cert-auth
            # Probes have no client certificate, which every TLS listener requires. This listener
            # serves health and metrics, and no RPC.
            - --listen-metrics-urls=http://{{ .Values.listenAddress }}:2381
            - --allow-plaintext
            {{- if $backup.url }}
            - --backup-interval={{ $backup.interval }}
            - --backup-full-interval={{ $backup.fullInterval }}
            - --backup-retention-age={{ $backup.retentionAge }}
            - --backup-retention-count={{ $backup.retentionCount }}
            {{- end }}
            {{- range $flag, $value := .Values.settings }}
            {{- /* Helm would print a large number with an exponent. */}}
            - {{ printf "--%s=%v" $flag (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # /livez needs no majority, so a member is not restarted for the failure of others. The
          # start may take half an hour, since a member first reads the index of all keys.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          {{- include "holdfast.memberContainer" . | nindent 10 }}
      volumes:
        # The pods of a StatefulSet cannot have different Secrets, and a mount with subPath would
        # never get renewed files. So each pod has the certificates of all members.
        - name: keys
          projected:
            defaultMode: 288 # 0440
            sources:
              {{- $folders := dict (print $name "-server") "server" (print $name "-root") "admin" }}
              {{- range include "holdfast.possibleMembers" . | fromJsonArray }}
              {{- $_ := set $folders (print . "-peer") . }}
              {{- end }}
              {{- range $secret, $folder := $folders }}
              - secret:
                  name: {{ $secret }}
                  items:
                    {{- range list "tls.crt" "tls.key" "ca.crt" }}
                    - {key: {{ . }}, path: {{ $folder }}/{{ . }}}
                    {{- end }}
              {{- end }}
              - secret:
                  name: {{ $backup.keySecret | default (print $name "-backup-key") | quote }}
                  items:
                    - {key: backup.key, path: backup.key}
              {{- with include "holdfast.encryptionSecret" . }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: encryption.key, path: encryption.key}
              {{- end }}
        # For holdfastctl: `backup verify` downloads the backups.
        - name: tmp
          emptyDir: {}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "holdfast.metadata" (list . "") | nindent 2 }}
spec:
  # Also of five members, which then survive a failure during maintenance.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "holdfast.memberLabels" . | nindent 6 }}
{{- end }}
