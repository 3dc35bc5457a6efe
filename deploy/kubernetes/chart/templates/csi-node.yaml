{{- if .Values.csi.enabled }}
{{- $csi := .Values.csi }}
{{- $it := dict "root" . "component" "csi-node" "values" $csi.node }}
{{- $plugin := printf "%s/plugins/%s" $csi.kubeletDir $csi.driverName }}
{{ include "tidefs.account" $it }}
---
apiVersion: apps/v1
kind: DaemonSet
{{ include "tidefs.metadata" $it }}
spec:
  selector:
    matchLabels: {{- include "tidefs.selector" $it | nindent 6 }}
  template:
    {{- include "tidefs.pod" $it | nindent 4 }}
      {{- include "tidefs.rootPod" . | nindent 6 }}
      containers:
        - name: driver
          {{- include "tidefs.image" . | nindent 10 }}
          args:
            - csi
            - --role=node
            - --endpoint=unix:///csi/csi.sock
            - --node-id=$(NODE_NAME)
            - {{ include "tidefs.mountService" . }}
            {{- include "tidefs.driverOptions" . | nindent 12 }}
          env:
            - {{ include "tidefs.nodeName" . }}
          {{- include "tidefs.driverProbes" . | nindent 10 }}
          resources: {{- toYaml $csi.node.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: run, mountPath: /run/tidefs}
            - {name: tmp, mountPath: /tmp}
        - {{ include "tidefs.sidecar" (dict "root" . "name" "registrar" "image" $csi.sidecars.registrar) | indent 10 | trim }}
            - {{ printf "--kubelet-registration-path=%s/csi.sock" $plugin | quote }}
            - --timeout=10s
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        {{- include "tidefs.livenessSidecar" . | nindent 8 }}
      volumes:
        - name: socket
          hostPath: {path: {{ quote $plugin }}, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: {{ printf "%s/plugins_registry" $csi.kubeletDir | quote }}, type: Directory}
        - {{ include "tidefs.runVolume" . }}
        - {name: tmp, emptyDir: {medium: Memory}}
{{- end }}
