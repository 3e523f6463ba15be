{{- /* Outside kube-system, GKE admits a pod of a system priority class only if a quota covers that class. */}}
{{- $classes := list }}
{{- range list .Values.server .Values.redis .Values.mount | compact }}
{{- $class := .priorityClassName | default "" }}
{{- if and (dig "enabled" true .) (hasPrefix "system-" $class) }}
{{- $classes = append $classes $class | uniq }}
{{- end }}
{{- end }}
{{- /* The administrator of a namespace may not create quotas, so the default is to create one only on GKE. */}}
{{- $isWanted := contains "-gke" .Capabilities.KubeVersion.Version }}
{{- if kindIs "bool" .Values.priorityQuota }}
{{- $isWanted = .Values.priorityQuota }}
{{- end }}
{{- if and $isWanted $classes (ne .Release.Namespace "kube-system") }}
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "kvfs.fullname" . }}-critical-pods
  labels: {{ include "kvfs.labels" (list . "quota") }}
spec:
  # The quota only has to exist, so its limit is beyond any cluster's size.
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: {{ toJson $classes }}}
{{- end }}
