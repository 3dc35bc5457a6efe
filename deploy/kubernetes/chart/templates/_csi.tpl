{{/* A sidecar's container, up to its first argument; takes `root`, `name` and `image`. */}}
{{- define "tidefs.sidecar" -}}
{{- $sidecars := .root.Values.csi.sidecars -}}
name: {{ .name }}
image: {{ printf "%s/%s" $sidecars.registry .image | quote }}
resources: {{- toYaml $sidecars.resources | nindent 2 }}
{{ include "tidefs.confined" . }}
args:
  - --csi-address=/csi/csi.sock
{{- end }}

{{- define "tidefs.livenessSidecar" -}}
- {{ include "tidefs.sidecar" (dict "root" . "name" "liveness-probe" "image" .Values.csi.sidecars.livenessProbe) | indent 2 | trim }}
    - --http-endpoint=:9808
  volumeMounts:
    - {name: socket, mountPath: /csi}
{{- end }}

{{/* The sidecar calls the driver's Probe, which does not depend on the servers. */}}
{{- define "tidefs.driverProbes" -}}
startupProbe:
  httpGet: {path: /healthz, port: 9808}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 150
livenessProbe:
  httpGet: {path: /healthz, port: 9808}
  periodSeconds: 30
  timeoutSeconds: 10
  failureThreshold: 5
{{- end }}

{{- define "tidefs.driverOptions" -}}
- --driver-name={{ .Values.csi.driverName }}
- --log-level={{ .Values.csi.logLevel }}
{{- end }}

{{/* The init container that fills the volume `keyring`; takes `root` and `resources`. */}}
{{- define "tidefs.driverIdentity" -}}
initContainers:
  - name: prepare
    {{- include "tidefs.image" .root | nindent 4 }}
    args: [pod, client, $(SOURCE), --identity=/identity]
    env:
      {{- include "tidefs.source" .root | nindent 6 }}
      - {{ include "tidefs.keyringPath" . }}
    resources: {{- toYaml .resources | nindent 6 }}
    {{- include "tidefs.confined" . | nindent 4 }}
    volumeMounts:
      - {name: identity, mountPath: /identity, readOnly: true}
      - {name: keyring, mountPath: /keyring}
      - {name: tmp, mountPath: /tmp}
{{- end }}

{{/* The kubelet starts the pod once the Secret exists. */}}
{{- define "tidefs.keyringVolumes" -}}
- {name: keyring, emptyDir: {medium: Memory}}
- {name: identity, secret: {secretName: {{ include "tidefs.driverSecret" . | quote }}}}
{{- end }}

{{/* The node driver and the mount service share this directory, and so do successive clients. */}}
{{- define "tidefs.runVolume" -}}
{name: run, hostPath: {path: /run/tidefs, type: DirectoryOrCreate}}
{{- end }}

{{- define "tidefs.mountService" -}}
--mount-service=/run/tidefs/{{ .Values.csi.driverName }}
{{- end }}

{{/* Under SELinux, only the type spc_t may use the directories of the host. */}}
{{- define "tidefs.rootPod" -}}
securityContext:
  runAsUser: 0
  runAsGroup: 0
  seLinuxOptions: {type: spc_t}
{{- end }}
