{{- $cluster := .Values.cluster }}
{{- $auth := include "headwater.authSecret" . }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name | trunc 50 | trimSuffix "-" }}-test-publish
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    app.kubernetes.io/name: headwater-test
    app.kubernetes.io/instance: {{ toYaml .Release.Name }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  {{- include "headwater.clientPod" . | nindent 2 }}
  containers:
    - name: check
      image: {{ .Values.test.image | default $cluster.image | default (printf "headwater:%s" .Chart.AppVersion) }}
      {{- with .Values.test.imagePullPolicy | default $cluster.imagePullPolicy }}
      imagePullPolicy: {{ . }}
      {{- end }}
      command: [headwater]
      args:
        - check
        - --server={{ .Values.test.server | default (include "headwater.clientURL" .) }}
        - --replicas={{ $cluster.replicas | default (empty $cluster.external | ternary 3 (($cluster.streamPolicy).minReplicas | default 1)) | min 5 }}
        {{- if $auth }}
        - --auth-file=/etc/headwater/auth/auth.toml
        {{- end }}
        {{- if $cluster.tls }}
        - --tls-dir=/etc/headwater/tls
        {{- end }}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      {{- if or $auth $cluster.tls }}
      volumeMounts:
        {{- if $auth }}
        - name: auth
          mountPath: /etc/headwater/auth
          readOnly: true
        {{- end }}
        {{- if $cluster.tls }}
        - name: tls
          mountPath: /etc/headwater/tls
          readOnly: true
        {{- end }}
  volumes:
    {{- with $auth }}
    - name: auth
      secret:
        secretName: {{ toYaml . }}
        defaultMode: 0440
    {{- end }}
    {{- with $cluster.tls }}
    - name: tls
      secret:
        secretName: {{ toYaml .secretName }}
        defaultMode: 0440
    {{- end }}
      {{- end }}
