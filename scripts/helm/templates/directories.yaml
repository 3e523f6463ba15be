{{- if and .Values.mount.enabled .Values.mount.claims }}
{{- $labels := include "kvfs.labels" (list . "directories") }}
# Creates the claims' directories and sets their limits, each time that its pod starts. It is not a hook, because
# `helm install --wait` runs hooks only after the applications of a parent chart, which need the directories, are ready.
# It is not a Job, because a Job cannot change, and --wait does not report its failure.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kvfs.fullname" . }}-directories
  labels: {{ $labels }}
spec:
  # An old pod that still waits for the store must not set its sizes after the new pod.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "kvfs.podMetadata" (list $labels .Values.mount) | nindent 6 }}
    spec:
      {{- include "kvfs.pod" (list . (omit .Values.server "affinity" "topologySpreadConstraints")) | nindent 6 }}
      securityContext: {{ include "kvfs.podSecurityContext" .Values.server }}
      terminationGracePeriodSeconds: 1
      initContainers:
        - name: create
          {{- include "kvfs.containerImage" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              kv ready --wait 5m
              {{- range include "kvfs.claims" . | fromJsonArray }}
              kv mkdir -p -m 777 {{ .directory }}
              kv policy --limit {{ .bytes }} {{ .directory }}
              {{- end }}
          env:
            {{- include "kvfs.clientEnv" . | nindent 12 }}
          resources: &resources {requests: {cpu: 1m, memory: 16Mi}, limits: {memory: 64Mi}}
          securityContext: {{ include "kvfs.securityContext" .Values.server }}
          {{- if .Values.tls }}
          volumeMounts: [{name: secret, mountPath: /secret}]
          {{- end }}
      containers:
        - name: idle
          {{- include "kvfs.containerImage" . | nindent 10 }}
          command: [sleep, infinity]
          resources: *resources
          securityContext: {{ include "kvfs.securityContext" .Values.server }}
      {{- if .Values.tls }}
      volumes:
        - name: secret
          secret:
            secretName: {{ .Values.existingTlsSecret | default (include "kvfs.secret" .) }}
            items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}
