{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicas) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "headwater-operator.selector" . | nindent 6 }}
{{- end }}
