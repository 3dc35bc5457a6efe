{{- if include "tidefs.hasServers" . }}
{{- $name := include "tidefs.name" . }}
{{- $it := dict "root" . "component" "meta" "role" "metaserver" "values" .Values.metaserver }}
{{- $addresses := list }}
{{- range until (int .Values.metaserver.count) }}
{{- $addresses = append $addresses (printf "%s-meta-%d.%s:7000" $name . (include "tidefs.domain" $it)) }}
{{- end }}
{{- /* RBAC cannot limit `create` to a name. */}}
{{- $secrets := dict "apiGroups" (list "") "resources" (list "secrets") }}
{{- $rules := list
  (merge (dict "verbs" (list "get" "update") "resourceNames" (list (printf "%s-cluster" $name))) $secrets)
  (merge (dict "verbs" (list "create")) $secrets)
}}
{{ include "tidefs.accountWithRole" (set $it "rules" $rules) }}
---
apiVersion: v1
kind: ConfigMap
{{ include "tidefs.metadata" $it }}
data:
  source: {{ join "," $addresses }}
---
{{ include "tidefs.server" $it }}
{{- end }}
