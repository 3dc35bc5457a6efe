{{- if .Values.csi.enabled }}
{{- $labels := include "tidefs.labels" (dict "root" . "component" "csi") }}
{{- $driver := quote .Values.csi.driverName }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ $driver }}
  labels: {{- $labels | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: false
  fsGroupPolicy: {{ .Values.csi.fsGroupPolicy | default "None" }}
  volumeLifecycleModes: [Persistent]
{{- if .Values.storageClass.create }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ include "tidefs.storageClass" . | quote }}
  labels: {{- $labels | nindent 4 }}
provisioner: {{ $driver }}
reclaimPolicy: {{ .Values.storageClass.reclaimPolicy }}
allowVolumeExpansion: true
volumeBindingMode: Immediate
{{- with .Values.storageClass.parameters }}
parameters:
  {{- range $key, $value := . }}
  {{ $key }}: {{ quote $value }}
  {{- end }}
{{- end }}
{{- with .Values.storageClass.mountOptions }}
mountOptions: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- if .Values.snapshots.enabled }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Values.snapshots.className | default .Release.Name | quote }}
  labels: {{- $labels | nindent 4 }}
driver: {{ $driver }}
deletionPolicy: {{ .Values.snapshots.deletionPolicy }}
{{- end }}
{{- end }}
