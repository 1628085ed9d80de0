{{- define "headwater-operator.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 53 | trimSuffix "-" }}
{{- else }}
{{- if contains .Chart.Name .Release.Name }}
{{- .Release.Name | trunc 53 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 53 | trimSuffix "-" }}
{{- end }}
{{- end }}
{{- end }}

{{/* The name is the same for every release: a cluster's NetworkPolicy lets in pods that carry it. */}}
{{- define "headwater-operator.selector" -}}
app.kubernetes.io/name: headwater-operator
app.kubernetes.io/instance: {{ toYaml .Release.Name }}
{{- end }}

{{- define "headwater-operator.labels" -}}
{{ include "headwater-operator.selector" . }}
app.kubernetes.io/component: operator
app.kubernetes.io/part-of: headwater
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{- define "headwater-operator.serviceAccount" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "headwater-operator.fullname" .) .Values.serviceAccount.name }}
{{- else }}
{{- default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "headwater-operator.image" -}}
{{- if .Values.image.digest }}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) }}
{{- end }}
{{- end }}

{{/*
Where the operators elect who acts. Those that watch the same namespace must meet in one place; those that watch all must
not, also where they run in that namespace: so the names differ. The operator knows both (`lease_name`).
*/}}
{{- define "headwater-operator.leaseNamespace" -}}
{{- default .Release.Namespace .Values.watch.namespace }}
{{- end }}

{{- define "headwater-operator.leaseName" -}}
headwater-operator{{ if .Values.watch.namespace }}-local{{ end }}
{{- end }}

{{/* What the operator may do in the namespaces it watches; used by both role kinds. */}}
{{- define "headwater-operator.rules" -}}
- apiGroups: [headwater.dev]
  resources: [streams, consumers, keyvalues, objectstores]
  # patch adds and removes the finalizer; nothing here creates or deletes any of these, or a StreamCluster.
  verbs: [get, list, watch, patch]
- apiGroups: [headwater.dev]
  resources: [streamclusters, accounts, users, backups, restores]
  verbs: [get, list, watch]
- apiGroups: [headwater.dev]
  resources: [streams/status, consumers/status, keyvalues/status, objectstores/status, streamclusters/status, accounts/status, users/status, backups/status, restores/status]
  verbs: [get, patch, update]
- apiGroups: [headwater.dev]
  # Owner references that block deletion need the last one where the API server enforces their permission.
  resources: [streams/finalizers, consumers/finalizers, keyvalues/finalizers, objectstores/finalizers, streamclusters/finalizers]
  verbs: [update]
# What a StreamCluster consists of. Adopting an orphan needs delete where the API server enforces the permission of
# owner references. The operator deletes no Secret, and a StatefulSet only to add storage.wal, keeping its pods.
- apiGroups: [apps]
  resources: [statefulsets]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services, configmaps, serviceaccounts]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [policy]
  resources: [poddisruptionbudgets]
  verbs: [list, watch, create, patch, delete]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  # delete: networkPolicy.enabled may be turned off.
  verbs: [list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  # patch grows a volume; delete needs rbac.deleteVolumes or rbac.replacePods.
  verbs: [list, patch]
# Backups and Restores run in Jobs, which are deleted with their owners.
- apiGroups: [batch]
  resources: [jobs]
  # delete retries a Restore that ran before its Account was loaded.
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [batch]
  resources: [cronjobs]
  verbs: [get, create, patch]
# The roll: pods leave through evictions; delete is for those that cannot run and would block their own repair.
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch, delete]
- apiGroups: [""]
  resources: [pods/eviction]
  verbs: [create]
- apiGroups: [events.k8s.io]
  resources: [events]
  # patch counts repeats of one event instead of adding another; only events say why Kubernetes refuses a pod.
  verbs: [list, create, patch]
- apiGroups: [""]
  resources: [secrets]
  # A create cannot be limited by name.
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  {{- with .Values.rbac.secretNames }}
  resourceNames: {{ toJson . }}
  {{- end }}
  verbs: [get, update, delete]
{{- end }}
