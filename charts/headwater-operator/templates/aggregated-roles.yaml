{{- if and .Values.rbac.create .Values.rbac.aggregate (not .Values.watch.namespace) }}
{{- $name := printf "%s-%s" .Release.Namespace (include "headwater-operator.fullname" .) }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-view
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [headwater.dev]
    resources: [streams, consumers, keyvalues, objectstores, streamclusters, accounts, users, backups, restores]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-edit
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [headwater.dev]
    resources: [streams, consumers, keyvalues, objectstores, streamclusters, accounts, users, backups, restores]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [headwater.dev]
    resources: [streamclusters/scale]
    verbs: [get, update, patch]
{{- end }}
