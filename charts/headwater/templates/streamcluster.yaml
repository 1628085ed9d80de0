apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  {{- if not .Values.fullnameOverride }}
  # Whatever the release is called: Streams that name no cluster belong to this one.
  {{- end }}
  name: {{ include "headwater.name" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater.labels" . | nindent 4 }}
spec:
  {{- toYaml .Values.cluster | nindent 2 }}
