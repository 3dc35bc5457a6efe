{{- /* The rules that relate several values; values.schema.json has all others. */}}
{{- if include "tidefs.hasServers" . }}
{{- $replicas := int (.Values.metaserver.config.replicas | default 3) }}
{{- if lt (int .Values.chunkserver.count) $replicas }}
{{- fail (printf "chunkserver.count is below the replica count %d: raise it, or lower metaserver.config.replicas" $replicas) }}
{{- end }}
{{- $classReplicas := int .Values.storageClass.parameters.replicas }}
{{- if and .Values.csi.enabled .Values.storageClass.create (lt (int .Values.chunkserver.count) $classReplicas) }}
{{- fail (printf "chunkserver.count is below the replica count %d: raise it, or lower storageClass.parameters.replicas" $classReplicas) }}
{{- end }}
{{- if not (regexMatch "^[a-z][^.]*$" .Release.Name) }}
{{- fail "the release name is part of the names of Services: start it with a letter, and use no dot" }}
{{- end }}
{{- if .Values.existingCluster.identitySecret }}
{{- fail "existingCluster.identitySecret needs existingCluster.metaservers" }}
{{- end }}
{{- if and .Values.csi.enabled .Values.storageClass.create (has (include "tidefs.storageClass" .) (list .Values.metaserver.storage.className .Values.chunkserver.storage.className)) }}
{{- fail "the servers cannot store their data in their own StorageClass: change storage.className" }}
{{- end }}
{{- /*
With podManagementPolicy Parallel, a rolling update deletes a ready pod while another pod is down
(https://github.com/kubernetes/kubernetes/issues/96218).
*/}}
{{- if not (or .Values.upgradeDegraded .Values.metaserver.paused) }}
{{- range list "meta" "chunk" }}
{{- $name := printf "%s-%s" (include "tidefs.name" $) . }}
{{- $found := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- $ready := int (dig "status" "readyReplicas" 0 $found) }}
{{- $wanted := int (dig "spec" "replicas" 0 $found) }}
{{- if and $ready (lt $ready $wanted) }}
{{- fail (printf "only %d of %d pods of %s are ready, and an upgrade may stop another: repair them first, or add --set upgradeDegraded=true" $ready $wanted $name) }}
{{- end }}
{{- end }}
{{- end }}
{{- else if not .Values.csi.enabled }}
{{- fail "there is nothing to install: set csi.enabled, or remove existingCluster.metaservers" }}
{{- else if not .Values.existingCluster.identitySecret }}
{{- fail "the driver needs an identity: enrol it with `tidefs access add --trusted`, and set existingCluster.identitySecret" }}
{{- end }}
