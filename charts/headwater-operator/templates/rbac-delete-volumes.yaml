{{- if and .Values.rbac.create .Values.rbac.deleteVolumes }}
{{- $name := printf "%s-%s-delete-volumes" .Release.Namespace (include "headwater-operator.fullname" .) }}
{{- $kind := empty .Values.watch.namespace | ternary "ClusterRole" "Role" }}
# What a StreamCluster's storage.whenScaled: Delete needs.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $name }}
  {{- with .Values.watch.namespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $name }}
  {{- with .Values.watch.namespace }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "headwater-operator.serviceAccount" . | toYaml }}
    namespace: {{ toYaml .Release.Namespace }}
{{- end }}
