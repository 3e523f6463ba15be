{{- $labels := include "kvfs.labels" (list . "server") }}
{{- $url := include "kvfs.url" . }}
{{- $old := lookup "v1" "Service" .Release.Namespace .Release.Name }}
{{- if ne $url (dig "metadata" "annotations" "kvfs/url" $url $old) }}
{{- fail "`tls` and `clusterDomain` cannot change in an upgrade; repeat their values, or use --reuse-values" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
  annotations: {kvfs/url: {{ quote $url }}}
spec:
  clusterIP: None
  # The members become ready only after they have reached each other.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: kv, port: 7400}
    - {name: sentinel, port: 27400}
    - {name: http, port: 9400}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: 3
  podManagementPolicy: Parallel
  # Before an upgrade stops the next member, DNS caches must have dropped the old address of the previous one.
  minReadySeconds: 30
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "kvfs.pod" (list . .Values.server) | nindent 6 }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $labels }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: kvcored
          image: {{ include "kvfs.image" . }}
          command:
            - kvcored
            - --members={{ include "kvfs.members" . }}
            - --dir=/data/store
            - --http=0.0.0.0:9400
            - --password-file=/secret/password
            {{- if .Values.tls }}
            - --tls-ca-cert-file=/secret/ca.crt
            - --tls-cert-file=/secret/tls.crt
            - --tls-key-file=/secret/tls.key
            - --tls-auth-clients=no
            {{- end }}
          args: {{ toJson .Values.server.args }}
          env:
            {{- include "kvfs.clientEnv" . | nindent 12 }}
          ports: [{name: http, containerPort: 9400}]
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          # After the loss of a volume, no other member may stop until this one's sentinel votes again.
          readinessProbe:
            exec:
              command:
                - sh
                - -ec
                - unset KV_TLS_CA_CERT_FILE; for port in 7400 27400; do kv -s kv://127.0.0.1:$port ready; done
            periodSeconds: 3
            timeoutSeconds: 5
          resources: {{ toJson .Values.server.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret}
      volumes:
        - name: secret
          secret: {secretName: {{ include "kvfs.secret" . }}, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.server.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.server.storage }}}
