{{- $operator := .Values.operator -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "holdfast.namespaced" (list . "holdfast-operator") | nindent 2 }}
spec:
  replicas: {{ $operator.replicas }}
  selector:
    matchLabels: {app.kubernetes.io/name: holdfast-operator}
  template:
    metadata:
      labels: {{ merge (dict "app.kubernetes.io/name" "holdfast-operator") $operator.podLabels | toJson }}
      annotations: {{ toJson $operator.podAnnotations }}
    spec:
      serviceAccountName: holdfast-operator
      # Each tenant has a Service here, which would add eight variables.
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      securityContext: {{ toJson $operator.podSecurityContext }}
      {{- pick $operator "nodeSelector" "tolerations" "affinity" "priorityClassName" | toYaml | nindent 6 }}
      # One replica must outlive the failure of a node or zone, to take its members out of the Services.
      topologySpreadConstraints:
        {{- range $key, $otherwise := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" "ScheduleAnyway" }}
        - topologyKey: {{ $key }}
          whenUnsatisfiable: {{ $otherwise }}
          maxSkew: 1
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: {app.kubernetes.io/name: holdfast-operator}}
          matchLabelKeys: [pod-template-hash]
        {{- end }}
      containers:
        - name: operator
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/holdfast-operator, run]
          args:
            - --image={{ include "holdfast.image" . }}
            - --image-pull-policy={{ .Values.image.pullPolicy }}
            {{- range .Values.imagePullSecrets }}
            - --image-pull-secret={{ .name }}
            {{- end }}
            - --cluster-domain={{ .Values.clusterDomain }}
            - --certificate-lifetime={{ .Values.certificateLifetime }}
            {{- if gt (int (.Values.ca).generation) 1 }}
            - --ca-generation={{ .Values.ca.generation }}
            - --ca-loaded-generation={{ .Values.ca.loadedGeneration | default 1 }}
            {{- end }}
            - --listen-metrics={{ $operator.listenAddress }}:8080
            {{- if $operator.debug }}
            - --debug
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: metrics, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson $operator.resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
