{{/* Takes a list of the root context and a component's name. */}}
{{- define "kvfs.labels" -}}
{{ dict "app.kubernetes.io/name" "kvfs" "app.kubernetes.io/instance" (first .).Release.Name
        "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{- define "kvfs.image" -}}
{{ required "set `image` to an image built from the Containerfile" .Values.image | quote }}
{{- end }}

{{- define "kvfs.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{- define "kvfs.members" -}}
{{- range $i := until 3 -}}
{{ if $i }},{{ end }}{{ $.Release.Name }}-{{ $i }}.
{{- $.Release.Name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}
{{- end }}

{{- define "kvfs.redisHost" -}}
{{ .Release.Name }}-redis.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvfs.url" -}}
{{ ternary "kvs" "kv" .Values.tls }}://{{ include "kvfs.members" . }}
{{- end }}

{{- define "kvfs.hostDirectory" -}}
/run/kvfs-helm/{{ .Release.Namespace }}.{{ .Release.Name }}
{{- end }}

{{/* The environment of kv and kvfs. */}}
{{- define "kvfs.clientEnv" -}}
- {name: KV_STORE, value: {{ include "kvfs.url" . | quote }}}
- name: KV_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "kvfs.secret" . }}, key: password}
{{- if .Values.tls }}
- {name: KV_TLS_CA_CERT_FILE, value: /secret/ca.crt}
{{- end }}
{{- end }}

{{/* Takes a path. A mount with TLS and no certificate serves HTTP only on loopback, which kubelet cannot reach. */}}
{{- define "kvfs.loopbackProbe" -}}
exec:
  command:
    - bash
    - -ec
    - |
      exec 3<>/dev/tcp/127.0.0.1/9400
      printf 'GET {{ . }} HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3
      read -r _ status _ <&3
      [ "$status" = 200 ]
{{- end }}

{{/* Takes a list of the root context and a component's values. */}}
{{- define "kvfs.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- end }}
