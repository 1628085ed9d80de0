{{- if .Values.monitoring.dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "headwater-operator.fullname" . }}-dashboard
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
data:
  headwater.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
