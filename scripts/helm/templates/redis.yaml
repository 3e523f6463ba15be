{{- /* An upgrade with --reuse-values keeps the values of an older chart, which lack `redis`. */}}
{{- if (.Values.redis).enabled }}
{{- $labels := include "kvfs.labels" (list . "redis") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-redis
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports: [{name: redis, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-redis
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-redis
  labels: {{ $labels }}
spec:
  replicas: 2
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "kvfs.pod" (list . .Values.redis) | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $labels }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kvproxy
          image: {{ include "kvfs.image" . }}
          command:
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: secret, mountPath: /secret}]
      volumes:
        - name: secret
          secret: {secretName: {{ include "kvfs.secret" . }}, defaultMode: 0440}
{{- end }}
