# Name of the StreamCluster, and so of its Service and pods. Default: headwater. Another name is another, empty cluster.
fullnameOverride: ""

# Spec of the StreamCluster, every field of it: `kubectl explain streamclusters.headwater.dev.spec`.
# Left empty: 3 nodes with 10Gi each, and the image that the operator runs.
cluster: {}
  # replicas: 3
  # storage:
  #   size: 100Gi
  #   storageClassName: fast
  #   whenScaled: Delete   # needs rbac.deleteVolumes in the operator's chart
  # rollout:
  #   window: {days: [Saturday], start: "02:00", duration: 4h, timeZone: Europe/Berlin}
  # podServices:
  #   advertise: "{pod}.nats.example.com:4222"
  #   service: {spec: {type: LoadBalancer}}
  # websocket:   # {} opens port 8080, with the TLS of the client port
  #   allowedOrigins: [https://app.example.com]
  #   tls: {enabled: false}   # behind an Ingress that terminates TLS
  # resources:
  #   requests: {cpu: "1", memory: 1Gi}
  # security:
  #   peerTLS: {enabled: true}
  #   adminTLS: {enabled: true}
  #   tokenForReads: true
  # remotes: {secretName: remotes}

# Needs the Prometheus Operator. Scrapes nodes with cluster.security.adminTLS or tokenForReads, which the PodMonitor of the
# operator's chart cannot.
podMonitor:
  enabled: false
  interval: 15s
  labels: {}

# Streams of this cluster: the name of each Stream object, and its spec (`kubectl explain streams.headwater.dev.spec`).
streams: {}
  # orders:
  #   name: ORDERS
  #   subjects: [orders.>]
  #   replicas: 3

# Consumer, KeyValue and ObjectStore objects, in the same form.
consumers: {}
  # billing: {streamName: ORDERS, filterSubject: orders.paid}
keyValues: {}
  # sessions: {history: 5, ttl: 7d, replicas: 3}
objectStores: {}
  # invoices: {maxBytes: 1Gi, replicas: 3}

# Account and User objects, in the same form. They need cluster.users.enabled.
accounts: {}
  # shop: {maxStorage: 100Gi}
users: {}
  # checkout: {grants: {publish: [orders]}}

# Backup objects, in the same form.
backups: {}
  # nightly:
  #   schedule: 0 3 * * *
  #   storage: {s3: {bucket: backups, prefix: nightly, secretName: s3}}
  #   retention: {keepWithin: 30d}

# The pod of `helm test`: it publishes to the cluster and reads back what was acknowledged.
test:
  # Default: the cluster's image, else headwater with the chart's appVersion.
  image: ""
  # Default: cluster.imagePullPolicy.
  imagePullPolicy: ""
  # Default: the cluster's Service. With hashed passwords only: nats://USER:PASSWORD@headwater:4222.
  server: ""

# A pod with the nats CLI, configured for this cluster: kubectl exec deployment/headwater-toolbox -- nats stream ls
toolbox:
  enabled: false
  image: natsio/nats-box:0.18.0
  imagePullPolicy: ""
  # More environment, such as NATS_USER and NATS_PASSWORD from a Secret.
  env: []
  resources: {}
