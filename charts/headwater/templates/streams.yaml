{{- range $name, $spec := .Values.streams }}
---
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: {{ toYaml $name }}
  namespace: {{ toYaml $.Release.Namespace }}
  labels:
    {{- include "headwater.labels" $ | nindent 4 }}
spec:
  {{- include "headwater.memberSpec" (list $ $spec) | nindent 2 }}
{{- end }}
