{{- if and .Values.rbac.create .Values.rbac.replacePods }}
{{- $name := printf "%s-%s-replace" .Release.Namespace (include "headwater-operator.fullname" .) }}
# What a StreamCluster's rollout.replaceAfter needs.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-volumes
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [persistentvolumes]
    # patch sets the reclaim policy to Retain.
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-claims
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, delete]
{{- range $role, $namespace := dict "volumes" "" "claims" .Values.watch.namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if $namespace }}RoleBinding{{ else }}ClusterRoleBinding{{ end }}
metadata:
  name: {{ $name }}-{{ $role }}
  {{- with $namespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "headwater-operator.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}-{{ $role }}
subjects:
  - kind: ServiceAccount
    name: {{ include "headwater-operator.serviceAccount" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
