{{- /* One per kind of access, because pods differ during a rollout. The operator chart's PodMonitor has all other pods. */}}
{{- if (.Values.podMonitor).enabled }}
{{- if .Values.cluster.external }}
{{- fail "podMonitor.enabled: an external cluster has no pods" }}
{{- end }}
{{- $name := include "headwater.name" . }}
{{- $kinds := list "https" }}
{{- /* The token also allows changes, so Prometheus gets it only when it must. */}}
{{- if (.Values.cluster.security).tokenForReads }}
{{- $kinds = list "https" "token" "https-token" }}
{{- end }}
{{- range $kinds }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-{{ . }}
  namespace: {{ toYaml $.Release.Namespace }}
  labels:
    {{- include "headwater.labels" $ | nindent 4 }}
    {{- with $.Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      headwater.dev/cluster: {{ toYaml $name }}
      headwater.dev/admin-access: {{ . }}
  podMetricsEndpoints:
    - port: http
      interval: {{ $.Values.podMonitor.interval | default "15s" }}
      {{- if hasPrefix "https" . }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}-nodes.{{ $.Release.Namespace }}.svc
        ca:
          configMap: {name: {{ $name }}-admin-ca, key: ca.crt}
      {{- end }}
      {{- if hasSuffix "token" . }}
      authorization:
        credentials: {name: {{ $name }}-admin, key: token}
      {{- end }}
      relabelings:
        # Alerts and the dashboard group by this label.
        - sourceLabels: [__meta_kubernetes_pod_label_headwater_dev_cluster]
          targetLabel: streamcluster
{{- end }}
{{- end }}
