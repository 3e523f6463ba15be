{{- if .Values.mount.enabled }}
{{- $labels := include "kvfs.labels" (list . "keeper") }}
{{- /* With a new image, `helm upgrade --wait` would wait for pods that are never replaced. */}}
{{- $image := include "kvfs.image" . }}
{{- with lookup "apps/v1" "DaemonSet" .Release.Namespace (print (include "kvfs.fullname" .) "-keeper") }}
{{- $image = (first .spec.template.spec.containers).image }}
{{- end }}
# Holds each host's mount while its daemon is replaced. A keeper unmounts when it stops, so upgrades leave it running.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "kvfs.fullname" . }}-keeper
  labels: {{ $labels }}
spec:
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "kvfs.podMetadata" (list $labels .Values.mount) | nindent 6 }}
    spec:
      {{- include "kvfs.pod" (list . .Values.mount) | nindent 6 }}
      hostPID: true
      # Helm deletes all pods at once. The keeper has more time than the daemon, and the privilege to unmount alone.
      terminationGracePeriodSeconds: 90
      containers:
        - name: keeper
          image: {{ .Values.mount.keeperImage | default $image | quote }}
          workingDir: /kvfs
          command:
            - sh
            - -c
            - chmod 700 .; { mkdir mnt; ln -sT mnt/.kvfs/.. store; } 2>/dev/null; exec kvfs --keeper keeper.sock
          resources:
            requests: {cpu: 10m, memory: 16Mi}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: host, mountPath: /kvfs, mountPropagation: Bidirectional}
      volumes:
        - name: host
          hostPath: {path: {{ include "kvfs.hostDirectory" . }}, type: DirectoryOrCreate}
{{- end }}
