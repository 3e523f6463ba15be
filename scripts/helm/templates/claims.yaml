{{- if .Values.mount.enabled }}
{{- range .Values.mount.namespaces | default (list .Release.Namespace) }}
{{- $volume := printf "%s.%s.%s" $.Release.Namespace $.Release.Name . }}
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
  claimRef: {namespace: {{ quote . }}, name: {{ $.Release.Name }}}
  # The keeper's link resolves only while the store is mounted. Otherwise a container cannot start, and the runtime
  # cannot create an empty directory in its place.
  hostPath: {path: {{ include "kvfs.hostDirectory" $ }}/store, type: Directory}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $.Release.Name }}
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
