{{- if and .Values.rbac.create .Values.watch.namespace }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Values.watch.namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  {{- include "headwater-operator.rules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Values.watch.namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "headwater-operator.fullname" . | toYaml }}
subjects:
  - kind: ServiceAccount
    name: {{ include "headwater-operator.serviceAccount" . | toYaml }}
    namespace: {{ toYaml .Release.Namespace }}
{{- end }}
