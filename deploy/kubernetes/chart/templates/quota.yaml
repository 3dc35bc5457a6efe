{{- /*
GKE admits a pod of a system priority class only if its namespace has a quota for that class
(https://github.com/open-policy-agent/gatekeeper/issues/1120). This quota limits nothing.
*/}}
{{- $pods := list }}
{{- if .Values.csi.enabled }}
{{- $pods = list .Values.csi.controller .Values.csi.node }}
{{- end }}
{{- if include "tidefs.hasServers" . }}
{{- $pods = concat $pods (list .Values.metaserver .Values.chunkserver .Values.admin) }}
{{- end }}
{{- $classes := list }}
{{- range $pods }}
{{- if hasPrefix "system-" (.priorityClassName | default "") }}
{{- $classes = append $classes .priorityClassName }}
{{- end }}
{{- end }}
{{- if $classes }}
apiVersion: v1
kind: ResourceQuota
{{ include "tidefs.metadata" (dict "root" . "component" (ternary "csi-priority" "priority" .Values.csi.enabled)) }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ uniq $classes | toJson }}}
{{- end }}
