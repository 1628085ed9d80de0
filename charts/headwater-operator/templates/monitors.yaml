{{- if .Values.monitoring.monitors.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: {{ if .Values.metrics.service.enabled }}ServiceMonitor{{ else }}PodMonitor{{ end }}
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.monitors.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "headwater-operator.selector" . | nindent 6 }}
  {{ if .Values.metrics.service.enabled }}endpoints{{ else }}podMetricsEndpoints{{ end }}:
    - port: metrics
      interval: {{ .Values.monitoring.monitors.interval }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "headwater-operator.fullname" . }}-nodes
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    {{- with .Values.monitoring.monitors.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    {{- if .Values.watch.namespace }}
    matchNames: [{{ toYaml .Values.watch.namespace }}]
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/managed-by: headwater-operator
    matchExpressions:
      - key: headwater.dev/cluster
        operator: Exists
      # These need their cluster's CA or token: see podMonitor in the chart headwater.
      - key: headwater.dev/admin-access
        operator: DoesNotExist
  podMetricsEndpoints:
    - port: http
      interval: {{ .Values.monitoring.monitors.interval }}
      relabelings:
        # Alerts and the dashboard group by this label.
        - sourceLabels: [__meta_kubernetes_pod_label_headwater_dev_cluster]
          targetLabel: streamcluster
{{- end }}
