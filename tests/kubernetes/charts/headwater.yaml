---
# Source: headwater/templates/streamcluster.yaml
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  # Whatever the release is called: Streams that name no cluster belong to this one.
  name: headwater
  namespace: default
  labels:
    app.kubernetes.io/name: headwater
    app.kubernetes.io/instance: headwater
    app.kubernetes.io/part-of: headwater
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: headwater-0.3.0
spec:
  {}
---
# Source: headwater/templates/tests/publish.yaml
apiVersion: v1
kind: Pod
metadata:
  name: headwater-test-publish
  namespace: default
  labels:
    app.kubernetes.io/name: headwater-test
    app.kubernetes.io/instance: headwater
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: check
      image: headwater:0.3.0
      command: [headwater]
      args:
        - check
        - --server=nats://headwater.default.svc:4222
        - --replicas=3
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
