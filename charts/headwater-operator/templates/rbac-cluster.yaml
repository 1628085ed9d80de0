{{- if and .Values.rbac.create (not .Values.watch.namespace) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ printf "%s-%s" .Release.Namespace (include "headwater-operator.fullname" .) }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  {{- include "headwater-operator.rules" . | nindent 2 }}
  # Of the whole cluster, so an operator of one namespace does without: leadership leaves a cordoned machine before its pod.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # Data is kept when an object is deleted only because its CRD is.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [streams.headwater.dev, consumers.headwater.dev, keyvalues.headwater.dev, objectstores.headwater.dev]
    verbs: [get]
  # Whether the operator that status names is still there: a cluster is run by one.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [headwater-operator, headwater-operator-local]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ printf "%s-%s" .Release.Namespace (include "headwater-operator.fullname" .) }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ printf "%s-%s" .Release.Namespace (include "headwater-operator.fullname" .) }}
subjects:
  - kind: ServiceAccount
    name: {{ include "headwater-operator.serviceAccount" . | toYaml }}
    namespace: {{ toYaml .Release.Namespace }}
{{- end }}
