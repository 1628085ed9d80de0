# Name of everything that this chart makes. Default: the release's, with headwater-operator in it.
fullnameOverride: ""

crds:
  # Install and upgrade the CRDs with this chart. One release per Kubernetes cluster may do so.
  enabled: true
  # Keep the CRDs, and with them every object, on uninstall and when Argo CD prunes.
  keep: true

# One process acts, elected by a Lease; the others take over within 20 s.
replicas: 2

# One image holds the operator and the node. StreamClusters that name no image run this one, and follow its upgrades.
image:
  repository: headwater
  # Default: the chart's appVersion.
  tag: ""
  # Such as sha256:…; wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

watch:
  # Namespace to watch; empty for all, which takes cluster-wide roles.
  namespace: ""

# How often an idle object is compared with its cluster, 5 to 3600.
resyncSeconds: 20

log:
  format: json
  # Filter such as info,headwater_operator=debug.
  filter: info

rbac:
  create: true
  # Secrets that the operator may get; empty for any in the watched namespaces. It never lists them.
  secretNames: []
  # Let the operator patch PersistentVolumes and delete PVCs, which a StreamCluster's rollout.replaceAfter needs.
  replacePods: false
  # Let the operator delete PVCs, which a StreamCluster's storage.whenScaled: Delete needs.
  deleteVolumes: false
  # Let the built-in roles view, edit and admin include Stream and StreamCluster.
  aggregate: true

serviceAccount:
  create: true
  # Default: the release's full name.
  name: ""
  annotations: {}

# What happens when somebody deletes a Stream whose data goes with it, or a node's PVC.
# Needs cluster-wide RBAC permissions: rendered only when all namespaces are watched.
deletionGuard:
  enabled: true
  # Warn, or Deny until the object carries the annotation headwater.dev/confirm-delete with its own name.
  action: Warn

metrics:
  port: 9090
  service:
    enabled: true
    annotations: {}

monitoring:
  # Needs the Prometheus Operator: a ServiceMonitor for the operator and a PodMonitor for the nodes of all clusters.
  # Without metrics.service, the operator gets a PodMonitor too.
  monitors:
    enabled: false
    interval: 15s
    labels: {}
  # Needs the Prometheus Operator: a PrometheusRule.
  alerts:
    enabled: false
    labels: {}
    # Names of alerts to leave out.
    disabled: []
    # The backlog alerts fire when a consumer's oldest undelivered or unacknowledged message is older than this.
    backlogAgeSeconds: 3600
    # Where whoever is paged can read your copy of docs/runbooks/alerts.md, such as
    # https://git.example.com/headwater/docs/runbooks/alerts.md: each alert then links to its runbook there, by
    # #name. Empty: alerts say in words where it is.
    runbookURL: ""
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

# Only the metrics port can be reached.
networkPolicy:
  enabled: true
  # Who may reach it (NetworkPolicyPeer); empty for everybody.
  metricsFrom: []

podDisruptionBudget:
  enabled: true

resources:
  requests:
    cpu: 20m
    memory: 48Mi
  limits:
    memory: 256Mi

# Laid over the pod: labels, annotations, priority, and where it may run.
podTemplate:
  labels: {}
  annotations: {}
  priorityClassName: ""
  # Replaces the default, which is UID 65532 or, on OpenShift, the assigned one.
  securityContext: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  topologySpreadConstraints: []

# More environment of the container.
env: []
