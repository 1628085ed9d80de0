{{- if .Values.rbac.create }}
# Leader election, in one namespace only.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "headwater-operator.fullname" . }}-lease
  namespace: {{ include "headwater-operator.leaseNamespace" . | toYaml }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # A create cannot be limited by name.
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ include "headwater-operator.leaseName" . }}]
    verbs: [get, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "headwater-operator.fullname" . }}-lease
  namespace: {{ include "headwater-operator.leaseNamespace" . | toYaml }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "headwater-operator.fullname" . }}-lease
subjects:
  - kind: ServiceAccount
    name: {{ include "headwater-operator.serviceAccount" . | toYaml }}
    namespace: {{ toYaml .Release.Namespace }}
{{- end }}
