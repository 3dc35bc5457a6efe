{{- if include "tidefs.hasServers" . }}
{{- $it := dict "root" . "component" "chunk" "role" "chunkserver" "values" .Values.chunkserver }}
{{- $secret := printf "%s-cluster" (include "tidefs.name" .) }}
{{- $rules := list (dict "apiGroups" (list "") "resources" (list "secrets") "resourceNames" (list $secret) "verbs" (list "get")) }}
{{ include "tidefs.accountWithRole" (set $it "rules" $rules) }}
---
{{ include "tidefs.server" $it }}
{{- end }}
