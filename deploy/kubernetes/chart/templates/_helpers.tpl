{{/* Templates that take `root` and `component` get them in a dict. */}}

{{/* The prefix of all names. The name of a StatefulSet must leave room for a revision hash. */}}
{{- define "tidefs.name" -}}
{{- $release := .Release.Name -}}
{{- ternary $release (printf "%s-tidefs" $release) (contains "tidefs" $release) | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{- define "tidefs.hasServers" -}}
{{- if not .Values.existingCluster.metaservers }}true{{ end -}}
{{- end }}

{{- define "tidefs.storageClass" -}}
{{- .Values.storageClass.name | default .Release.Name -}}
{{- end }}

{{/* The Secret with the driver's identity. */}}
{{- define "tidefs.driverSecret" -}}
{{- if include "tidefs.hasServers" . -}}
{{- include "tidefs.name" . }}-csi-identity
{{- else -}}
{{- .Values.existingCluster.identitySecret -}}
{{- end -}}
{{- end }}

{{/* The DNS domain of the pods of a component. */}}
{{- define "tidefs.domain" -}}
{{- include "tidefs.name" .root }}-{{ .component }}.{{ .root.Release.Namespace }}.svc.{{ .root.Values.clusterDomain -}}
{{- end }}

{{/* These labels never change: selectors and claim templates are immutable. */}}
{{- define "tidefs.selector" -}}
app.kubernetes.io/name: tidefs
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "tidefs.labels" -}}
{{ include "tidefs.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{- define "tidefs.metadata" -}}
metadata:
  name: {{ include "tidefs.name" .root }}-{{ .component }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels: {{- include "tidefs.labels" . | nindent 4 }}
{{- end }}

{{/* A service account. Only the containers that mount the volume `api` get its token. */}}
{{- define "tidefs.account" -}}
apiVersion: v1
kind: ServiceAccount
{{ include "tidefs.metadata" . }}
automountServiceAccountToken: false
{{- end }}

{{/* A service account with a Role; takes `rules`. */}}
{{- define "tidefs.accountWithRole" -}}
{{ include "tidefs.account" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "tidefs.metadata" . }}
rules: {{- toYaml .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "tidefs.metadata" . }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "tidefs.name" .root }}-{{ .component }}
subjects:
  - kind: ServiceAccount
    name: {{ include "tidefs.name" .root }}-{{ .component }}
    namespace: {{ .root.Release.Namespace | quote }}
{{- end }}

{{- define "tidefs.apiVolume" -}}
- name: api
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap:
          name: kube-root-ca.crt
          items: [{key: ca.crt, path: ca.crt}]
      - downwardAPI:
          items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
{{- end }}

{{- define "tidefs.apiMount" -}}
{name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}

{{/* The metadata of a pod and the common start of its spec; takes the component's `values`. */}}
{{- define "tidefs.pod" -}}
metadata:
  labels: {{- include "tidefs.selector" . | nindent 4 }}
  {{- with .values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  serviceAccountName: {{ include "tidefs.name" .root }}-{{ .component }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  nodeSelector: {{- merge (dict) (.values.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 4 }}
  {{- with .values.tolerations }}
  tolerations: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  {{- with .root.Values.image.pullSecrets }}
  imagePullSecrets:
    {{- range . }}
    - name: {{ quote . }}
    {{- end }}
  {{- end }}
{{- end }}

{{/* With the default policy, the kubelet would change the mode of every chunk at each start. */}}
{{- define "tidefs.unprivilegedPod" -}}
{{- $defaults := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
securityContext: {{- mergeOverwrite $defaults .Values.podSecurityContext | toYaml | nindent 2 }}
{{- end }}

{{- define "tidefs.confined" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "tidefs.image" -}}
{{- $image := .Values.image -}}
{{- $repository := required "set image.repository to the image that you have built from deploy/kubernetes/Dockerfile" $image.repository -}}
image: {{ printf "%s:%s" $repository ($image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The variable SOURCE. It comes from a ConfigMap, so that a new metaserver restarts no pod. */}}
{{- define "tidefs.source" -}}
- name: SOURCE
{{- if include "tidefs.hasServers" . }}
  valueFrom:
    configMapKeyRef: {name: {{ include "tidefs.name" . }}-meta, key: source}
{{- else }}
  value: {{ join "," .Values.existingCluster.metaservers | quote }}
{{- end }}
{{- end }}

{{- define "tidefs.keyringPath" -}}
{name: XDG_CONFIG_HOME, value: /keyring}
{{- end }}

{{- define "tidefs.nodeName" -}}
{name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- end }}
