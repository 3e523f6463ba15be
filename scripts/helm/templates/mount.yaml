{{- if .Values.mount.enabled }}
{{- $labels := include "kvfs.labels" (list . "mount") }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "kvfs.fullname" . }}-mount
  labels: {{ $labels }}
spec:
  # The old daemon serves until the new one takes over, so a slow or failed image pull does not block applications.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "kvfs.podMetadata" (list $labels .Values.mount) | nindent 6 }}
    spec:
      {{- include "kvfs.pod" (list . .Values.mount) | nindent 6 }}
      # All daemons of a mount need the same PID namespace, and they inspect the processes that call them.
      hostPID: true
      # Longer than timeo, for which the daemon waits for its pending writes.
      terminationGracePeriodSeconds: 70
      containers:
        - name: kvfs
          {{- include "kvfs.containerImage" . | nindent 10 }}
          # kubelet restarts a replaced daemon, which must not take the mount back. Each daemon therefore holds a shared
          # lock, and a restarted container waits until no daemon is running.
          command:
            - sh
            - -ec
            - |
              exec 9>>/kvfs/daemons.lock
              mkdir /kvfs/mnt 2>/dev/null || true
              mkdir /pod/started 2>/dev/null || flock --exclusive 9
              flock --shared 9
              options=keeper=/kvfs/keeper.sock,http=127.0.0.1:9400,timeo=60,password-file=/secret/password
              exec kvfs -f /kvfs/mnt -o "$options${OPTIONS:+,$OPTIONS}"
          env:
            - {name: OPTIONS, value: {{ quote .Values.mount.options }}}
            {{- include "kvfs.clientEnv" . | nindent 12 }}
            {{- with .Values.mount.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          livenessProbe:
            {{- include "kvfs.loopbackProbe" "/healthz" | nindent 12 }}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- include "kvfs.loopbackProbe" "/readyz" | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.mount.resources }}
          securityContext: {privileged: true}
          volumeMounts:
            - {name: host, mountPath: /kvfs, mountPropagation: Bidirectional}
            - {name: pod, mountPath: /pod}
            - {name: secret, mountPath: /secret}
            {{- with .Values.mount.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: host
          hostPath: {path: {{ include "kvfs.hostDirectory" . }}, type: DirectoryOrCreate}
        - {name: pod, emptyDir: {}}
        - name: secret
          {{- if .Values.existingTlsSecret }}
          {{- include "kvfs.projectedSecrets" (list . "0400" "ca.crt") | nindent 10 }}
          {{- else }}
          secret:
            secretName: {{ include "kvfs.secret" . }}
            defaultMode: 0400
            items:
              - {key: password, path: password}
              {{- if .Values.tls }}
              - {key: ca.crt, path: ca.crt}
              {{- end }}
          {{- end }}
        {{- with .Values.mount.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
