{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace .Release.Name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "kvfs.labels" (list . "server") }}
data:
  password: {{ $old.password | default (randAlphaNum 43 | b64enc) }}
  {{- if hasKey $old "tls.key" }}
  {{- pick $old "ca.crt" "tls.crt" "tls.key" | toYaml | nindent 2 }}
  {{- else if .Values.tls }}
  {{- $ca := genCA "kvfs CA" 3650 }}
  {{- $names := append (include "kvfs.members" . | splitList ",") (include "kvfs.redisHost" .) }}
  {{- $node := genSignedCert "kvfs" nil $names 3650 $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
  {{- end }}
{{- end }}
