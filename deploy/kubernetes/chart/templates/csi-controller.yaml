{{- if .Values.csi.enabled }}
{{- $values := .Values.csi.controller }}
{{- $it := dict "root" . "component" "csi-controller" "values" $values }}
apiVersion: apps/v1
kind: Deployment
{{ include "tidefs.metadata" $it }}
spec:
  replicas: {{ int $values.count }}
  selector:
    matchLabels: {{- include "tidefs.selector" $it | nindent 6 }}
  template:
    {{- include "tidefs.pod" $it | nindent 4 }}
      {{- include "tidefs.unprivilegedPod" . | nindent 6 }}
      {{- include "tidefs.driverIdentity" (dict "root" . "resources" $values.resources) | nindent 6 }}
      containers:
        - name: driver
          {{- include "tidefs.image" . | nindent 10 }}
          args:
            - csi
            - $(SOURCE)
            - --role=controller
            - --endpoint=unix:///csi/csi.sock
            {{- include "tidefs.driverOptions" . | nindent 12 }}
          env:
            {{- include "tidefs.source" . | nindent 12 }}
            - {{ include "tidefs.keyringPath" . }}
          {{- include "tidefs.driverProbes" . | nindent 10 }}
          resources: {{- toYaml $values.resources | nindent 12 }}
          {{- include "tidefs.confined" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: keyring, mountPath: /keyring}
            - {name: tmp, mountPath: /tmp}
        {{- range list "provisioner" "resizer" "snapshotter" }}
        {{- if or (ne . "snapshotter") $.Values.snapshots.enabled }}
        - {{ include "tidefs.sidecar" (dict "root" $ "name" . "image" (get $.Values.csi.sidecars .)) | indent 10 | trim }}
            - --leader-election
            - --timeout=2m
            {{- if eq . "resizer" }}
            # Otherwise the resizer watches all pods. The driver expands volumes that are in use.
            - --handle-volume-inuse-error=false
            {{- end }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {{ include "tidefs.apiMount" $ }}
        {{- end }}
        {{- end }}
        {{- include "tidefs.livenessSidecar" . | nindent 8 }}
      volumes:
        - {name: socket, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {medium: Memory}}
        {{- include "tidefs.keyringVolumes" . | nindent 8 }}
        {{- include "tidefs.apiVolume" . | nindent 8 }}
{{- end }}
