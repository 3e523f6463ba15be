{{- if .Values.mount.enabled }}
{{- $store := include "kvfs.fullname" . }}
{{- $claims := include "kvfs.claims" . | fromJsonArray }}
{{- if not $claims }}
{{- range .Values.mount.namespaces | default (list .Release.Namespace) }}
{{- /* Kubernetes requires a size, but only maxmemory limits the whole store. */}}
{{- $claims = append $claims (dict "namespace" . "name" $store "size" "1Gi") }}
{{- end }}
{{- end }}
{{- range $claims }}
{{- $path := list (include "kvfs.hostDirectory" $) "store" .directory | compact | join "/" }}
{{- /* No part of the name contains a dot, so two claims never get the same volume. */}}
{{- $volume := list $.Release.Namespace $store .namespace (and .directory .name) | compact | join "." }}
{{- /* A volume whose claim was deleted, as with its namespace, never binds again. A new claim gets a new volume. */}}
{{- $old := lookup "v1" "PersistentVolumeClaim" .namespace .name }}
{{- if $old }}
{{- $volume = $old.spec.volumeName | default $volume }}
{{- else if lookup "v1" "PersistentVolume" "" $volume }}
{{- $volume = print $volume "." (randAlphaNum 5 | lower) }}
{{- end }}
{{- if ne $path (dig "spec" "hostPath" "path" $path (lookup "v1" "PersistentVolume" "" $volume)) }}
{{- fail (printf "the claim %s/%s exists with another directory; delete it, or use another name" .namespace .name) }}
{{- end }}
{{- if and .directory (dig "metadata" "deletionTimestamp" "" $old) }}
{{- fail (printf "the claim %s/%s is being deleted; delete the pods that use it, and try again" .namespace .name) }}
{{- end }}
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $volume }}
  labels: {{ include "kvfs.labels" (list $ "mount") }}
spec:
  accessModes: [ReadWriteMany]
  capacity: {storage: {{ .size }}}
  claimRef: {namespace: {{ quote .namespace }}, name: {{ quote .name }}}
  # The keeper's link resolves only while the store is mounted. Otherwise a container cannot start, and the runtime
  # cannot create an empty directory in its place.
  hostPath: {path: {{ $path }}, type: Directory}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ quote .name }}
  namespace: {{ quote .namespace }}
  labels: {{ include "kvfs.labels" (list $ "mount") }}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: {{ $volume }}
  # The request cannot change later, so a directory's claim requests the smallest size.
  resources:
    requests: {storage: {{ empty .directory | ternary .size "1M" }}}
{{- end }}
{{- end }}
