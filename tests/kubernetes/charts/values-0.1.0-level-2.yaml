# The default values of release 0.1.0 (level 2), by chart.
headwater-operator:
  fullnameOverride: ""
  crds:
    enabled: true
    keep: true
  replicas: 2
  image:
    repository: headwater
    tag: ""
    digest: ""
    pullPolicy: IfNotPresent
  imagePullSecrets: []
  watch:
    namespace: ""
  resyncSeconds: 20
  log:
    format: json
    filter: info
  rbac:
    create: true
    secretNames: []
    aggregate: true
  serviceAccount:
    create: true
    name: ""
    annotations: {}
  deletionGuard:
    enabled: true
    action: Warn
  metrics:
    port: 9090
    service:
      enabled: true
      annotations: {}
  monitoring:
    monitors:
      enabled: false
      interval: 30s
      labels: {}
    alerts:
      enabled: false
      labels: {}
      disabled: []
      runbookURL: ""
    dashboard:
      enabled: false
      labels:
        grafana_dashboard: "1"
  networkPolicy:
    enabled: true
    metricsFrom: []
  podDisruptionBudget:
    enabled: true
  resources:
    requests:
      cpu: 20m
      memory: 48Mi
    limits:
      memory: 256Mi
  podTemplate:
    labels: {}
    annotations: {}
    priorityClassName: ""
    nodeSelector: {}
    tolerations: []
    affinity: {}
    topologySpreadConstraints: []
  env: []
headwater:
  cluster: {}
  streams: {}
  test:
    image: ""
    server: ""
