{{- $labels := include "kvfs.labels" (list . "server") }}
{{- $url := include "kvfs.url" . }}
{{- $old := lookup "v1" "Service" .Release.Namespace (include "kvfs.fullname" .) }}
{{- if ne $url (dig "metadata" "annotations" "kvfs/url" $url $old) }}
{{- fail "`tls` and `clusterDomain` cannot change in an upgrade; repeat their values, or use --reuse-values" }}
{{- end }}
{{- if and .Values.existingTlsSecret (not .Values.tls) }}
{{- fail "`existingTlsSecret` needs `tls: true`" }}
{{- end }}
{{- $bucket := .Values.bucket | default dict }}
{{- if and (not $bucket.url) (values $bucket | compact) }}
{{- fail "the values of `bucket` need `bucket.url`, such as s3://BUCKET/PREFIX" }}
{{- end }}
{{- /* Running pods never see another Secret, so a new pod with another password or CA could not join them. */}}
{{- $secret := include "kvfs.secret" . }}
{{- $tlsSecret := .Values.existingTlsSecret | default $secret }}
{{- $oldSet := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvfs.fullname" .) }}
{{- range dig "spec" "template" "spec" "volumes" list $oldSet }}
{{- if eq .name "secret" }}
{{- $oldSecret := (.secret).secretName }}
{{- $oldTlsSecret := $oldSecret }}
{{- with .projected }}
{{- $oldSecret = (first .sources).secret.name }}
{{- $oldTlsSecret = (last .sources).secret.name }}
{{- end }}
{{- $oldPassword := dig "data" "password" "" (lookup "v1" "Secret" $.Release.Namespace $oldSecret) }}
{{- if and $oldPassword (ne $oldPassword (dig "data" "password" "" (lookup "v1" "Secret" $.Release.Namespace $secret))) }}
{{- fail (printf "the Secret %s must have the password of %s; change it after the upgrade" $secret $oldSecret) }}
{{- end }}
{{- if or $.Values.existingTlsSecret .projected }}
{{- $oldCa := dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $oldTlsSecret) }}
{{- if and $oldCa (ne $oldCa (dig "data" "ca.crt" "" (lookup "v1" "Secret" $.Release.Namespace $tlsSecret))) }}
{{- fail (printf "the Secret %s must have the ca.crt of %s, which the running pods trust" $tlsSecret $oldTlsSecret) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvfs.fullname" . }}
  labels: {{ $labels }}
  annotations: {kvfs/url: {{ quote $url }}, kvfs/chart: {{ quote .Chart.Name }}}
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
  name: {{ include "kvfs.fullname" . }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kvfs.fullname" . }}
  labels: {{ $labels }}
spec:
  serviceName: {{ include "kvfs.fullname" . }}
  replicas: 3
  podManagementPolicy: Parallel
  # Before an upgrade stops the next member, DNS caches must have dropped the old address of the previous one.
  minReadySeconds: 30
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      {{- include "kvfs.podMetadata" (list $labels .Values.server) | nindent 6 }}
    spec:
      {{- include "kvfs.pod" (list . .Values.server) | nindent 6 }}
      {{- if not .Values.server.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $labels }}
      {{- end }}
      securityContext: {{ include "kvfs.podSecurityContext" .Values.server }}
      containers:
        - name: kvcored
          {{- include "kvfs.containerImage" . | nindent 10 }}
          command:
            {{- include "kvfs.reloader" . | nindent 12 }}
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
            {{- if $bucket.url }}
            - --maxmemory-policy=allkeys-lru
            - {{ print "--bucket=" $bucket.url | quote }}
            - {{ print "--max-size=" (required "set `bucket.maxSize`, such as 200gb" $bucket.maxSize) | quote }}
            - --s3-credentials=/s3/credentials
            - {{ print "--s3-endpoint=" (required "set `bucket.endpoint`" $bucket.endpoint) | quote }}
            {{- range $name, $value := pick $bucket "region" "addressing" }}
            {{- if $value }}
            - {{ print "--s3-" $name "=" $value | quote }}
            {{- end }}
            {{- end }}
            {{- if $bucket.privateCa }}
            - --s3-ca-file=/s3/ca.crt
            {{- end }}
            {{- end }}
          args: {{ toJson .Values.server.args }}
          env:
            {{- include "kvfs.clientEnv" . | nindent 12 }}
            # The root is read-only, and `kv dump -` needs a temporary file for a point-in-time copy.
            - {name: TMPDIR, value: /var/tmp}
            {{- with .Values.server.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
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
                - |
                  unset KV_TLS_CA_CERT_FILE
                  for port in 7400 27400; do kv -s kv://127.0.0.1:$port --password-file /secret/password ready; done
            periodSeconds: 3
            timeoutSeconds: 5
          resources: {{ toJson .Values.server.resources }}
          securityContext: {{ include "kvfs.securityContext" .Values.server }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret}
            - {name: tmp, mountPath: /var/tmp}
            {{- if $bucket.url }}
            - {name: s3, mountPath: /s3}
            {{- end }}
            {{- with .Values.server.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: secret
          {{- include "kvfs.serverSecrets" . | nindent 10 }}
        - {name: tmp, emptyDir: {}}
        {{- if $bucket.url }}
        - name: s3
          secret:
            secretName: {{ required "set `bucket.existingSecret` to the Secret with the key" $bucket.existingSecret | quote }}
            defaultMode: 0440
            items:
              - {key: credentials, path: credentials}
              {{- if $bucket.privateCa }}
              - {key: ca.crt, path: ca.crt}
              {{- end }}
        {{- end }}
        {{- with .Values.server.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.server.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.server.storage }}}
