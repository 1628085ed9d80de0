{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "headwater-operator.selector" . | nindent 6 }}
  # Outwards it must reach the API server and every node, wherever those are.
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: metrics
      {{- with .Values.networkPolicy.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
