# The default values of release 0.1.0 (level 3), by chart.
headwater-operator:
  fullnameOverride: ''
  crds:
    enabled: true
    keep: true
  replicas: 2
  image:
    repository: headwater
    tag: ''
    digest: ''
    pullPolicy: IfNotPresent
  imagePullSecrets: []
  watch:
    namespace: ''
  resyncSeconds: 20
  log:
    format: json
    filter: info
  rbac:
    create: true
    secretNames: []
    replacePods: false
    aggregate: true
  serviceAccount:
    create: true
    name: ''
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
      interval: 15s
      labels: {}
    alerts:
      enabled: false
      labels: {}
      disabled: []
      runbookURL: ''
    dashboard:
      enabled: false
      labels:
        grafana_dashboard: '1'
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
    priorityClassName: ''
    securityContext: {}
    nodeSelector: {}
    tolerations: []
    affinity: {}
    topologySpreadConstraints: []
  env: []
headwater:
  fullnameOverride: ''
  cluster: {}
  podMonitor:
    enabled: false
    interval: 15s
    labels: {}
  streams: {}
  consumers: {}
  keyValues: {}
  objectStores: {}
  accounts: {}
  users: {}
  backups: {}
  test:
    image: ''
    imagePullPolicy: ''
    server: ''
  toolbox:
    enabled: false
    image: natsio/nats-box:0.18.0
    imagePullPolicy: ''
    env: []
    resources: {}
