# A StreamCluster that the operator runs (see docs/reference/crds.md). All fields are optional: `spec: {}` is three nodes.
# Changing most fields causes a rolling restart.
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  # Streams that name no cluster belong to the one called headwater in their namespace.
  name: headwater
spec:
  # 1, 3, 5, 7 or 9. Scaling in first moves replicas off the departing nodes.
  replicas: 3
  # Default: the image that the operator runs, so that both are upgraded together.
  # image: headwater:0.3.0
  imagePullPolicy: IfNotPresent
  # Credentials for a private registry.
  # imagePullSecrets:
  #   - name: registry

  # The volume of each node. It outlives the pod, this object and the operator.
  storage:
    # A larger size expands the volumes, if the storage class allows that. They never shrink.
    size: 10Gi
    # Cannot be changed. Default: the default class.
    # storageClassName: fast
    # With Delete, a scale-in also deletes the PVCs of the nodes that it removes.
    # whenScaled: Retain

  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 2Gi

  # Scheduling, as in a pod spec. By default, pods prefer different hosts, and different zones if hosts have zone
  # labels. To require a spread, set affinity or topologySpreadConstraints.
  nodeSelector:
    kubernetes.io/os: linux
  tolerations:
    - key: dedicated
      operator: Equal
      value: streams
      effect: NoSchedule
  # affinity: {}
  # topologySpreadConstraints: []
  podLabels:
    team: platform
  podAnnotations:
    example.com/contact: platform@example.com

  config:
    # Largest message, up to 64Mi.
    maxPayload: 1Mi
    # With less free space on its volume, a node rejects new messages.
    minFreeSpace: 160Mi
    # How fast (per second) and how often the scrubber checks stored messages for corruption.
    scrubRate: 8Mi
    scrubEvery: 24h

  # Secrets of the same namespace, reloaded when they change.
  # tls:
  #   secretName: headwater-tls    # tls.crt, tls.key
  #   clientCertificates: true     # clients must present a certificate signed by ca.crt
  # auth:
  #   secretName: headwater-auth   # auth.toml: token = "…", or [[users]] with user and password

  # A port for browsers. See websocket.yaml.
  # websocket:
  #   allowedOrigins: [https://app.example.com]

  rollout:
    # With true, no pod is restarted, whatever changes.
    paused: false
    # With Manual, a pod that leads waits until you transfer its leaderships.
    strategy: HealthGated
    # A step that takes longer makes the cluster Stalled, and the next pod is not restarted.
    recoveryTimeout: 15m
    leaderTransferTimeout: 30s
    # Restart working pods only at these times.
    # window: {days: [Saturday, Sunday], start: "02:00", duration: 4h, timeZone: Europe/Berlin}

  # Limits the peer and admin ports to the nodes, the operator and Prometheus.
  networkPolicy:
    enabled: true
