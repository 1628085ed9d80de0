{{- range $kind, $key := dict "Stream" "streams" "Consumer" "consumers" "KeyValue" "keyValues" "ObjectStore" "objectStores" "Account" "accounts" "User" "users" "Backup" "backups" }}
{{- range $name, $spec := get $.Values $key | default dict }}
---
apiVersion: headwater.dev/v1alpha1
kind: {{ $kind }}
metadata:
  name: {{ toYaml $name }}
  namespace: {{ toYaml $.Release.Namespace }}
  labels:
    {{- include "headwater.labels" $ | nindent 4 }}
spec:
  {{- include "headwater.memberSpec" (list $ $spec) | nindent 2 }}
{{- end }}
{{- end }}
