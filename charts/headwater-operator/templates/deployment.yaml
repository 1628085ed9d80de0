apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "headwater-operator.fullname" . | toYaml }}
  namespace: {{ toYaml .Release.Namespace }}
  labels:
    {{- include "headwater-operator.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      {{- include "headwater-operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "headwater-operator.labels" . | nindent 8 }}
        {{- with .Values.podTemplate.labels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: operator
        {{- with .Values.podTemplate.annotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "headwater-operator.serviceAccount" . | toYaml }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      # Longer than the operator takes to finish the step in hand and to release its Lease.
      terminationGracePeriodSeconds: 30
      securityContext:
        {{- with .Values.podTemplate.securityContext }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        runAsNonRoot: true
        {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
        runAsUser: 65532
        runAsGroup: 65532
        {{- end }}
        seccompProfile:
          type: RuntimeDefault
        {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podTemplate.priorityClassName }}
      priorityClassName: {{ toYaml . }}
      {{- end }}
      {{- with .Values.podTemplate.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podTemplate.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podTemplate.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.podTemplate.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "headwater-operator.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [headwater-operator]
          args:
            - run
            - --namespace={{ default "all" .Values.watch.namespace }}
            - --lease-namespace={{ include "headwater-operator.leaseNamespace" . }}
            - --http=0.0.0.0:{{ .Values.metrics.port }}
            - --resync-seconds={{ .Values.resyncSeconds }}
            - --log-format={{ .Values.log.format }}
          env:
            # What StreamClusters run that name no image.
            - name: HEADWATER_NODE_IMAGE
              value: {{ include "headwater-operator.image" . }}
            # With an IPv6 address among them, the operator and the nodes listen on both IP families.
            - name: POD_IPS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIPs
            - name: RUST_LOG
              value: {{ .Values.log.filter | quote }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: metrics
              containerPort: {{ .Values.metrics.port }}
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
