{{- /* `helm upgrade --reuse-values` brings no new defaults, so they are repeated here. */}}
{{- $toolbox := .Values.toolbox | default dict }}
{{- if $toolbox.enabled }}
{{- $cluster := .Values.cluster }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "headwater.name" . }}-toolbox
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: headwater-toolbox
      app.kubernetes.io/instance: {{ toYaml .Release.Name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: headwater-toolbox
        app.kubernetes.io/instance: {{ toYaml .Release.Name }}
    spec:
      {{- include "headwater.clientPod" . | nindent 6 }}
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: toolbox
          image: {{ $toolbox.image | default "natsio/nats-box:0.18.0" | toYaml }}
          {{- with $toolbox.imagePullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command: [sleep, infinity]
          workingDir: /tmp
          env:
            - {name: HOME, value: /tmp}
            - {name: XDG_CONFIG_HOME, value: /tmp/.config}
            - {name: NATS_URL, value: {{ include "headwater.clientURL" . | quote }}}
            {{- with $cluster.tls }}
            # Unlike NATS_CA, this also works if the Secret has no ca.crt.
            - {name: SSL_CERT_DIR, value: /etc/headwater/tls}
            {{- if .clientCertificates }}
            - {name: NATS_CERT, value: /etc/headwater/tls/tls.crt}
            - {name: NATS_KEY, value: /etc/headwater/tls/tls.key}
            {{- end }}
            {{- end }}
            {{- if and ($cluster.users).enabled (not (regexMatch "\"NATS_(USER|PASSWORD|TOKEN|NKEY|CREDS)\"" (toJson $toolbox.env))) }}
            {{- range list "user" "password" }}
            - name: NATS_{{ upper . }}
              valueFrom:
                secretKeyRef: {name: {{ include "headwater.authSecret" $ }}, key: {{ . }}}
            {{- end }}
            {{- end }}
            {{- with $toolbox.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with $toolbox.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $cluster.tls }}
            - {name: tls, mountPath: /etc/headwater/tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- with $cluster.tls }}
        - name: tls
          secret:
            secretName: {{ toYaml .secretName }}
            defaultMode: 0440
            optional: true
            items:
              - {key: ca.crt, path: ca.crt}
              - {key: tls.crt, path: tls.crt}
              {{- if .clientCertificates }}
              - {key: tls.key, path: tls.key}
              {{- end }}
        {{- end }}
{{- end }}
