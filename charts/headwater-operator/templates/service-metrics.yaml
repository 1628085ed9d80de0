{{- if .Values.metrics.service.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "headwater-operator.fullname" . }}-metrics
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
  {{- with .Values.metrics.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  # Every process is scraped by its own address, standbys too.
  clusterIP: None
  selector:
    {{- include "headwater-operator.selector" . | nindent 4 }}
  ports:
    - name: metrics
      port: {{ .Values.metrics.port }}
      targetPort: metrics
{{- end }}
