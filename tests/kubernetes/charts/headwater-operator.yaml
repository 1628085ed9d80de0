---
# Source: headwater-operator/templates/rbac-cluster.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: headwater-system-headwater-operator
  labels:
    app.kubernetes.io/name: headwater-operator
    app.kubernetes.io/instance: headwater-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: headwater
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: headwater-operator-0.3.0
rules:
  - apiGroups: [headwater.dev]
    resources: [streams, consumers, keyvalues, objectstores]
    # patch adds and removes the finalizer; nothing here creates or deletes any of these, or a StreamCluster.
    verbs: [get, list, watch, patch]
  - apiGroups: [headwater.dev]
    resources: [streamclusters, accounts, users, backups, restores]
    verbs: [get, list, watch]
  - apiGroups: [headwater.dev]
    resources: [streams/status, consumers/status, keyvalues/status, objectstores/status, streamclusters/status, accounts/status, users/status, backups/status, restores/status]
    verbs: [get, patch, update]
  - apiGroups: [headwater.dev]
    # Owner references that block deletion need the last one where the API server enforces their permission.
    resources: [streams/finalizers, consumers/finalizers, keyvalues/finalizers, objectstores/finalizers, streamclusters/finalizers]
    verbs: [update]
  # What a StreamCluster consists of. Adopting an orphan needs delete where the API server enforces the permission of
  # owner references. The operator deletes no Secret, and a StatefulSet only to add storage.wal, keeping its pods.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [services, configmaps, serviceaccounts]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    # delete: networkPolicy.enabled may be turned off.
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    # patch grows a volume; delete needs rbac.deleteVolumes or rbac.replacePods.
    verbs: [list, patch]
  # Backups and Restores run in Jobs, which are deleted with their owners.
  - apiGroups: [batch]
    resources: [jobs]
    # delete retries a Restore that ran before its Account was loaded.
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [batch]
    resources: [cronjobs]
    verbs: [get, create, patch]
  # The roll: pods leave through evictions; delete is for those that cannot run and would block their own repair.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  - apiGroups: [events.k8s.io]
    resources: [events]
    # patch counts repeats of one event instead of adding another; only events say why Kubernetes refuses a pod.
    verbs: [list, create, patch]
  - apiGroups: [""]
    resources: [secrets]
    # A create cannot be limited by name.
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, update, delete]
  # Of the whole cluster, so an operator of one namespace does without: leadership leaves a cordoned machine before its pod.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # Data is kept when an object is deleted only because its CRD is.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [streams.headwater.dev, consumers.headwater.dev, keyvalues.headwater.dev, objectstores.headwater.dev]
    verbs: [get]
  # Whether the operator that status names is still there: a cluster is run by one.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [headwater-operator, headwater-operator-local]
    verbs: [get]
---
# Source: headwater-operator/templates/rbac-cluster.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: headwater-system-headwater-operator
  labels:
    app.kubernetes.io/name: headwater-operator
    app.kubernetes.io/instance: headwater-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: headwater
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: headwater-operator-0.3.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: headwater-system-headwater-operator
subjects:
  - kind: ServiceAccount
    name: headwater-operator
    namespace: headwater-system
---
# Source: headwater-operator/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: headwater-operator
  namespace: headwater-system
  labels:
    app.kubernetes.io/name: headwater-operator
    app.kubernetes.io/instance: headwater-operator
    app.kubernetes.io/component: operator
    app.kubernetes.io/part-of: headwater
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: headwater-operator-0.3.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: headwater-operator
      app.kubernetes.io/instance: headwater-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: headwater-operator
        app.kubernetes.io/instance: headwater-operator
        app.kubernetes.io/component: operator
        app.kubernetes.io/part-of: headwater
        app.kubernetes.io/version: "0.3.0"
        app.kubernetes.io/managed-by: Helm
        helm.sh/chart: headwater-operator-0.3.0
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: headwater-operator
      automountServiceAccountToken: true
      enableServiceLinks: false
      # Longer than the operator takes to finish the step in hand and to release its Lease.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: headwater:0.3.0
          imagePullPolicy: IfNotPresent
          command: [headwater-operator]
          args:
            - run
            - --namespace=all
            - --lease-namespace=headwater-system
            - --http=0.0.0.0:9090
            - --resync-seconds=20
            - --log-format=json
          env:
            # What StreamClusters run that name no image.
            - name: HEADWATER_NODE_IMAGE
              value: headwater:0.3.0
            # With an IPv6 address among them, the operator and the nodes listen on both IP families.
            - name: POD_IPS
              valueFrom:
                fieldRef:
                  fieldPath: status.podIPs
            - name: RUST_LOG
              value: "info"
          ports:
            - name: metrics
              containerPort: 9090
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
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 48Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
