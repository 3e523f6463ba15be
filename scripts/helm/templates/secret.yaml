{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "kvfs.fullname" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kvfs.fullname" . }}
  labels: {{ include "kvfs.labels" (list . "server") }}
data:
  password: {{ $old.password | default (randAlphaNum 43 | b64enc) }}
  {{- if hasKey $old "tls.key" }}
  {{- pick $old "ca.crt" "tls.crt" "tls.key" | toYaml | nindent 2 }}
  {{- else if and .Values.tls (not .Values.existingTlsSecret) }}
  {{- $ca := genCA "kvfs CA" 3650 }}
  {{- $names := include "kvfs.members" . | splitList "," }}
  {{- range list (include "kvfs.fullname" .) (print (include "kvfs.fullname" .) "-redis") }}
  {{- $host := print . "." $.Release.Namespace }}
  {{- $names = concat $names (list . $host (print $host ".svc") (print $host ".svc." $.Values.clusterDomain)) }}
  {{- end }}
  {{- $node := genSignedCert "kvfs" nil $names 3650 $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $node.Cert }}
  tls.key: {{ b64enc $node.Key }}
  {{- end }}
{{- end }}
