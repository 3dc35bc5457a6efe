{{/* The objects of one kind of server; takes `root`, `component`, `role` and `values`. */}}
{{- define "tidefs.server" -}}
{{- $name := include "tidefs.name" .root }}
{{- $host := printf "$(POD_NAME).%s" (include "tidefs.domain" .) }}
{{- $settings := merge (dict "readiness" (printf "%s:7080" $host)) .values.config }}
{{- if .values.metrics }}
{{- $_ := set $settings "metrics" (printf "%s:9600" $host) }}
{{- end -}}
apiVersion: v1
kind: Service
{{ include "tidefs.metadata" . }}
spec:
  clusterIP: None
  # A server becomes ready only after it has reached other servers by these names.
  publishNotReadyAddresses: true
  selector: {{- include "tidefs.selector" . | nindent 4 }}
  ports:
    - {name: tidefs, port: 7000}
    {{- if .values.metrics }}
    - {name: metrics, port: 9600}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "tidefs.metadata" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tidefs.selector" . | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "tidefs.metadata" . }}
spec:
  serviceName: {{ $name }}-{{ .component }}
  replicas: {{ int .values.count }}
  # The first metaserver cannot become ready alone. See checks.yaml for the effect on upgrades.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "tidefs.selector" . | nindent 6 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: claim
        labels: {{- include "tidefs.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .values.storage.size }}}
  template:
    {{- include "tidefs.pod" . | nindent 4 }}
      {{- include "tidefs.unprivilegedPod" .root | nindent 6 }}
      # Process 1 ignores SIGTERM if it is `sleep`.
      terminationGracePeriodSeconds: {{ if .values.paused }}1{{ else }}60{{ end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "tidefs.selector" . | fromYaml)) }}
          {{- if eq .values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: {{- list (dict "weight" 100 "podAffinityTerm" $term) | toYaml | nindent 12 }}
          {{- end }}
      {{- with .values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      initContainers:
        - name: prepare
          {{- include "tidefs.image" .root | nindent 10 }}
          args:
            - pod
            - {{ .role }}
            - $(SOURCE)
            - --secret={{ $name }}-cluster
            - --address={{ $host }}:7000
            - --claim=/claim
            - --config=/tmp/server.toml
            - {{ printf "--settings=%s" (toJson $settings) | quote }}
            {{- if eq .role "chunkserver" }}
            - --node=$(NODE_NAME)
            {{- else if .values.paused }}
            - --no-format
            {{- end }}
          env:
            {{- include "tidefs.source" .root | nindent 12 }}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {{ include "tidefs.nodeName" . }}
          resources: {{- toYaml .values.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: claim, mountPath: /claim}
            - {name: tmp, mountPath: /tmp}
            - {{ include "tidefs.apiMount" . }}
      containers:
        - name: {{ .role }}
          {{- include "tidefs.image" .root | nindent 10 }}
          {{- if .values.paused }}
          command: [sleep, infinity]
          {{- else }}
          args: [{{ .role }}, --config, /tmp/server.toml]
          # No liveness probe: a server exits after a fatal error, and a restart would only
          # interrupt a long recovery.
          readinessProbe:
            httpGet: {path: /ready, port: readiness}
            # CoreDNS serves the pod's old address for up to 30 s. Until then, no other pod may stop.
            initialDelaySeconds: 30
            periodSeconds: 5
            timeoutSeconds: 4
          {{- end }}
          ports:
            - {name: tidefs, containerPort: 7000}
            - {name: readiness, containerPort: 7080}
            {{- if .values.metrics }}
            - {name: metrics, containerPort: 9600}
            {{- end }}
          resources: {{- toYaml .values.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: claim, mountPath: /claim}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {medium: Memory}}
        {{- include "tidefs.apiVolume" . | nindent 8 }}
{{- end }}
