{{- if .Values.mount.enabled }}
{{- range .Values.mount.namespaces | default (list .Release.Namespace) }}
{{- $volume := printf "%s.%s.%s" $.Release.Namespace (include "kvfs.fullname" $) . }}
{{- /* A volume whose claim was deleted, as with its namespace, never binds again. A new claim gets a new volume. */}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" . (include "kvfs.fullname" $) }}
{{- if $claim }}
{{- $volume = $claim.spec.volumeName | default $volume }}
{{- else if lookup "v1" "PersistentVolume" "" $volume }}
{{- $volume = print $volume "." (randAlphaNum 5 | lower) }}
{{- end }}
---
apiVersion: v1
kind: PersistentVolume
metadata:
  name: {{ $volume }}
  labels: {{ include "kvfs.labels" (list $ "mount") }}
spec:
  accessModes: [ReadWriteMany]
  # Kubernetes requires a size, but only maxmemory limits the store.
  capacity: {storage: 1Gi}
  claimRef: {namespace: {{ quote . }}, name: {{ include "kvfs.fullname" $ }}}
  # The keeper's link resolves only while the store is mounted. Otherwise a container cannot start, and the runtime
  # cannot create an empty directory in its place.
  hostPath: {path: {{ include "kvfs.hostDirectory" $ }}/store, type: Directory}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "kvfs.fullname" $ }}
  namespace: {{ quote . }}
  labels: {{ include "kvfs.labels" (list $ "mount") }}
spec:
  accessModes: [ReadWriteMany]
  storageClassName: ""
  volumeName: {{ $volume }}
  resources:
    requests: {storage: 1Gi}
{{- end }}
{{- end }}
