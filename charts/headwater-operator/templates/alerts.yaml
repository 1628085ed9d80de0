{{- if .Values.monitoring.alerts.enabled }}
{{- $alerts := .Values.monitoring.alerts }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
    {{- with $alerts.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    {{- range (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
    - name: {{ .name }}
      rules:
        {{- range .rules }}
        {{- if not (has .alert $alerts.disabled) }}
        {{- if and (hasPrefix "HeadwaterBacklog" .alert) $alerts.backlogAgeSeconds }}
        {{- $_ := set . "expr" (replace "> 3600 " (printf "> %d " (int64 $alerts.backlogAgeSeconds)) .expr) }}
        {{- end }}
        {{- if $alerts.runbookURL }}
        {{- $_ := set .annotations "runbook_url" (printf "%s#%s" $alerts.runbookURL (lower .alert)) }}
        {{- else }}
        {{- $_ := set .annotations "runbook" (printf "see %s in docs/runbooks/alerts.md of Headwater" .alert) }}
        {{- end }}
        {{- toYaml (list .) | nindent 8 }}
        {{- end }}
        {{- end }}
    {{- end }}
{{- end }}
