{{- /* An upgrade with --reuse-values keeps the values of an older chart, which lack `redis`. */}}
{{- if (.Values.redis).enabled }}
{{- $labels := include "kvfs.labels" (list . "redis") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvfs.fullname" . }}-redis
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports: [{name: redis, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvfs.fullname" . }}-redis
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kvfs.fullname" . }}-redis
  labels: {{ $labels }}
spec:
  replicas: {{ .Values.redis.replicas | default 2 }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "kvfs.podMetadata" (list $labels .Values.redis) | nindent 6 }}
    spec:
      {{- include "kvfs.pod" (list . .Values.redis) | nindent 6 }}
      {{- if not .Values.redis.topologySpreadConstraints }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      {{- end }}
      securityContext: {{ include "kvfs.podSecurityContext" .Values.redis }}
      containers:
        - name: kvproxy
          {{- include "kvfs.containerImage" . | nindent 10 }}
          command:
            {{- include "kvfs.reloader" . | nindent 12 }}
            - kvproxy
            - --listen=0.0.0.0:6379
            - --http=0.0.0.0:9400
            - --password-file=/secret/password
            {{- if .Values.tls }}
            - --tls-ca-cert-file=/secret/ca.crt
            - --tls-cert-file=/secret/tls.crt
            - --tls-key-file=/secret/tls.key
            - --tls-auth-clients=no
            {{- end }}
            - {{ include "kvfs.url" . | quote }}
          args: {{ toJson .Values.redis.args }}
          env: {{ toJson .Values.redis.extraEnv }}
          ports: [{name: http, containerPort: 9400}]
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          # A failover is too short to take a proxy out of the Service.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 3
            timeoutSeconds: 5
            failureThreshold: 5
          # New connections arrive until every host has removed the pod from the Service.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          resources: {{ toJson .Values.redis.resources }}
          securityContext: {{ include "kvfs.securityContext" .Values.redis }}
          volumeMounts:
            - {name: secret, mountPath: /secret}
            {{- with .Values.redis.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: secret
          {{- include "kvfs.serverSecrets" . | nindent 10 }}
        {{- with .Values.redis.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
