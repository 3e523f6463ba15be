{{/*
The name of the nodes' Service, and the prefix of all other names. A subchart adds its own name to the release's.
An installed store keeps its name, because its volumes and its members' addresses contain it. The chart of release 0.3.0
always used the release's name, and set no annotation kvfs/chart. The result is cached in the root context.
*/}}
{{- define "kvfs.fullname" -}}
{{- if not (hasKey . "kvfsFullname") }}
{{- $suffix := .Values.nameOverride | default (ternary .Chart.Name "" (contains "/charts/" .Template.BasePath)) }}
{{- $name := .Values.fullnameOverride | default (list .Release.Name $suffix | compact | join "-") }}
{{- $isChosen := or .Values.nameOverride .Values.fullnameOverride }}
{{- /* The release's stores. Each maps to its chart's name or alias, or to "" if only its claims remain. */}}
{{- $stores := dict }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $store := regexReplaceAll "^data-(.*)-[0-2]$" .metadata.name "${1}" }}
{{- if and (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name)
           (eq (dig "labels" "app.kubernetes.io/component" "" .metadata) "server")
           (has (dig "labels" "app.kubernetes.io/name" "" .metadata) (list "kvfs" (print "kvfs-" $store))) }}
{{- $_ := set $stores $store "" }}
{{- end }}
{{- end }}
{{- range (lookup "v1" "Service" .Release.Namespace "").items }}
{{- if and (dig "annotations" "kvfs/url" "" .metadata)
           (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name) }}
{{- $_ := set $stores .metadata.name (dig "annotations" "kvfs/chart" $.Chart.Name .metadata) }}
{{- end }}
{{- end }}
{{- if and (not $isChosen) (not (hasKey $stores $name)) (eq (dig .Release.Name "none" $stores) "") }}
{{- $name = .Release.Name }}
{{- end }}
{{- range $store, $chart := $stores }}
{{- if eq $chart $.Chart.Name }}
{{- if and $isChosen (ne $store $name) }}
{{- fail (printf "the store's name cannot change in an upgrade; set `fullnameOverride` to %s" $store) }}
{{- end }}
{{- $name = $store }}
{{- end }}
{{- end }}
{{- range $store, $chart := $stores }}
{{- $mayAdd := or (ne $chart "") (and (contains "/charts/" $.Template.BasePath) (ne $store $.Release.Name)) }}
{{- if not (or (hasKey $stores $name) (and $mayAdd $isChosen)) }}
{{- fail (printf "the store %s would start empty; set `fullnameOverride` to %s to keep the release's data, or %s" $name $store
                 (ternary "to a new name to add a store" (printf "delete the claims data-%s-*" $store) $mayAdd)) }}
{{- end }}
{{- end }}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %s is too long for a StatefulSet; set `fullnameOverride` to at most 52 characters" $name) }}
{{- end }}
{{- $_ := set . "kvfsFullname" $name }}
{{- end }}
{{- .kvfsFullname }}
{{- end }}

{{/* Takes a list of the root context and a component's name. These labels are selectors, and must never change. */}}
{{- define "kvfs.labels" -}}
{{- $root := first . }}
{{- $store := include "kvfs.fullname" $root }}
{{- $name := ternary "kvfs" (print "kvfs-" $store) (eq $store $root.Release.Name) }}
{{- dict "app.kubernetes.io/name" $name "app.kubernetes.io/instance" $root.Release.Name
         "app.kubernetes.io/component" (last .) | toJson }}
{{- end }}

{{/* toJson keeps a numeric tag from being printed with an exponent. */}}
{{- define "kvfs.image" -}}
{{- $image := .Values.image }}
{{- if kindIs "map" $image }}
{{- $image = list $image.registry (required "set `image.repository`" $image.repository) | compact | join "/" }}
{{- if .Values.image.digest }}
{{- $image = print $image "@" .Values.image.digest }}
{{- else }}
{{- $image = print $image ":" (required "set `image.tag`" .Values.image.tag | toJson | trimAll "\"") }}
{{- end }}
{{- end }}
{{- required "set `image` to an image built from the Containerfile" $image }}
{{- end }}

{{- define "kvfs.secret" -}}
{{ .Values.existingSecret | default (include "kvfs.fullname" .) }}
{{- end }}

{{/*
The source of the volume /secret with existingTlsSecret. Takes a list of the root context, the files' mode, and the keys
of that Secret.
*/}}
{{- define "kvfs.projectedSecrets" -}}
projected:
  defaultMode: {{ index . 1 }}
  sources:
    - secret: {name: {{ include "kvfs.secret" (first .) }}, items: [{key: password, path: password}]}
    - secret:
        name: {{ (first .).Values.existingTlsSecret }}
        items:
          {{- range slice . 2 }}
          - {key: {{ . }}, path: {{ . }}}
          {{- end }}
{{- end }}

{{/* The source of the volume /secret of the nodes and the proxies. */}}
{{- define "kvfs.serverSecrets" -}}
{{- if .Values.existingTlsSecret -}}
{{ include "kvfs.projectedSecrets" (list . "0440" "ca.crt" "tls.crt" "tls.key") }}
{{- else -}}
secret: {secretName: {{ include "kvfs.secret" . }}, defaultMode: 0440}
{{- end }}
{{- end }}

{{- define "kvfs.members" -}}
{{- range $i := until 3 -}}
{{ if $i }},{{ end }}{{ include "kvfs.fullname" $ }}-{{ $i }}.
{{- include "kvfs.fullname" $ }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
{{- end }}
{{- end }}

{{- define "kvfs.redisHost" -}}
{{ include "kvfs.fullname" . }}-redis.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvfs.url" -}}
{{ ternary "kvs" "kv" .Values.tls }}://{{ include "kvfs.members" . }}
{{- end }}

{{- define "kvfs.hostDirectory" -}}
/run/kvfs-helm/{{ .Release.Namespace }}.{{ include "kvfs.fullname" . }}
{{- end }}

{{/* Checks mount.claims, and returns it as JSON, with each claim's directory and its size in bytes. */}}
{{- define "kvfs.claims" -}}
{{- if and .Values.mount.claims .Values.mount.namespaces }}
{{- fail "`mount.claims` cannot be combined with `mount.namespaces`, whose pods can change every claim; remove one" }}
{{- end }}
{{- $units := dict "M" 1e6 "G" 1e9 "T" 1e12 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $claims := dict }}
{{- range .Values.mount.claims }}
{{- $id := print .namespace "/" .name }}
{{- if hasKey $claims $id }}
{{- fail (printf "`mount.claims` lists %s twice; remove one" $id) }}
{{- end }}
{{- if not (regexMatch "^[1-9][0-9]{0,5}[MGT]i?$" (toString .size)) }}
{{- fail (printf "the claim %s has the size %v; use 1 to 999999 with Mi, Gi, Ti, M, G or T, as in 5Gi" $id .size) }}
{{- end }}
{{- $bytes := mul (regexFind "[0-9]+" .size) (regexFind "[MGT]i?" .size | get $units) }}
{{- $_ := set $claims $id (merge (dict "directory" (print "claims/" $id) "bytes" (toString $bytes)) .) }}
{{- end }}
{{- $sorted := list }}
{{- range $claims }}{{ $sorted = append $sorted . }}{{ end }}
{{- toJson $sorted }}
{{- end }}

{{/* The environment of kv. The daemons read the password from its file, which follows changes of the Secret. */}}
{{- define "kvfs.clientEnv" -}}
- {name: KV_STORE, value: {{ include "kvfs.url" . | quote }}}
- name: KV_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "kvfs.secret" . }}, key: password}
{{- if .Values.tls }}
- {name: KV_TLS_CA_CERT_FILE, value: /secret/ca.crt}
{{- end }}
{{- end }}

{{/*
The start of a daemon's command. It makes the daemon reload when kubelet updates the Secret, because a new pod can log in
only at pods that have the same password. A daemon ignores SIGUSR1 (512 in SigCgt) while it starts. kubelet halves `$$`.
*/}}
{{- define "kvfs.reloader" -}}
- sh
- -c
- |
  pid=$$$$
  version() { cd -P /secret/..data && pwd; }
  loaded=$(version)
  while sleep 2; do
      current=$(version)
      [ "$current" != "$loaded" ] || continue
      caught=$(sed -n 's/^SigCgt:./0x/p' /proc/$pid/status)
      [ $((caught & 512)) = 0 ] || { kill -USR1 $pid; loaded=$current; }
  done &
  exec "$@"
- sh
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

{{/*
The templates below apply a component's values. An upgrade with --reuse-values keeps the defaults of an older chart, so
any newer value may be missing. They add nothing for an empty value, because a keeper's pod must not change.
*/}}

{{/* Takes a list of a component's labels and its values. */}}
{{- define "kvfs.podMetadata" -}}
labels: {{ merge (first . | fromJson) ((last .).podLabels | default dict) | toJson }}
{{- with (last .).podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes a list of the root context and a component's values. */}}
{{- define "kvfs.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- range $key, $value := pick (last .) "affinity" "priorityClassName" "serviceAccountName" "topologySpreadConstraints" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvfs.containerImage" -}}
image: {{ include "kvfs.image" . | quote }}
{{- if kindIs "map" .Values.image }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}
{{- end }}

{{/* These two take the values of the nodes or of the proxies. */}}
{{- define "kvfs.podSecurityContext" -}}
{{- $default := dict "runAsNonRoot" true "runAsUser" 7400 "runAsGroup" 7400 "fsGroup" 7400
                     "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- mergeOverwrite $default (.podSecurityContext | default dict) | toJson }}
{{- end }}

{{- define "kvfs.securityContext" -}}
{{- $default := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true
                     "capabilities" (dict "drop" (list "ALL")) }}
{{- mergeOverwrite $default (.securityContext | default dict) | toJson }}
{{- end }}
