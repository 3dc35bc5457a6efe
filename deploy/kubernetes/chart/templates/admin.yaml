{{- if include "tidefs.hasServers" . }}
{{- $name := include "tidefs.name" . }}
{{- $it := dict "root" . "component" "admin" "values" .Values.admin }}
{{- $secrets := dict "apiGroups" (list "") "resources" (list "secrets") }}
{{- $rules := list (merge (dict "verbs" (list "get") "resourceNames" (list (printf "%s-cluster" $name))) $secrets) }}
{{- if .Values.csi.enabled }}
{{- $rules = append $rules (merge (dict "verbs" (list "get" "update") "resourceNames" (list (include "tidefs.driverSecret" .))) $secrets) }}
{{- $rules = append $rules (merge (dict "verbs" (list "create")) $secrets) }}
{{- end }}
{{ include "tidefs.accountWithRole" (set $it "rules" $rules) }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "tidefs.metadata" $it }}
spec:
  replicas: 1
  selector:
    matchLabels: {{- include "tidefs.selector" $it | nindent 6 }}
  template:
    {{- include "tidefs.pod" $it | nindent 4 }}
      {{- include "tidefs.unprivilegedPod" . | nindent 6 }}
      # Process 1 ignores SIGTERM if it is `sleep`.
      terminationGracePeriodSeconds: 1
      initContainers:
        - name: prepare
          {{- include "tidefs.image" . | nindent 10 }}
          args:
            - pod
            - admin
            - $(SOURCE)
            - --secret={{ $name }}-cluster
            - --alias={{ $name }}-meta:7000
            {{- if .Values.csi.enabled }}
            - --driver-secret={{ include "tidefs.driverSecret" . }}
            {{- end }}
          env:
            {{- include "tidefs.source" . | nindent 12 }}
            - {{ include "tidefs.keyringPath" . }}
          resources: {{- toYaml .Values.admin.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: keyring, mountPath: /keyring}
            - {name: tmp, mountPath: /tmp}
            - {{ include "tidefs.apiMount" . }}
      containers:
        - name: admin
          {{- include "tidefs.image" . | nindent 10 }}
          command: [sleep, infinity]
          env:
            {{- include "tidefs.source" . | nindent 12 }}
            - {{ include "tidefs.keyringPath" . }}
          resources: {{- toYaml .Values.admin.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: keyring, mountPath: /keyring}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: keyring, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {}}
        {{- include "tidefs.apiVolume" . | nindent 8 }}
{{- end }}
