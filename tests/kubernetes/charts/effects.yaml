# By chart, groups of values that are rendered together. A row is `PATH: [VALUE, EXPECTATION...]`.
# `KIND TEXT` expects an object of that kind with TEXT in one of its `path=JSON` lines; `no KIND TEXT` expects none.
headwater-crds:
  - keep: [false, no CustomResourceDefinition resource-policy, no CustomResourceDefinition Prune=false]
    annotations: [{a: b}, CustomResourceDefinition metadata.annotations.a="b"]
headwater-operator:
  - fullnameOverride: [op, Deployment metadata.name="op"]
    crds: [{enabled: false}, no CustomResourceDefinition]
    replicas: [3, Deployment spec.replicas=3]
    image.repository: [mine, Deployment image="mine:v2"]
    image.tag: [v2, Deployment env.value="mine:v2"]
    image.pullPolicy: [Never, Deployment imagePullPolicy="Never"]
    imagePullSecrets: [[{name: pull}], Deployment imagePullSecrets.name="pull"]
    resyncSeconds: [60, Deployment --resync-seconds=60]
    log.format: [text, Deployment --log-format=text]
    log.filter: [warn, Deployment env.value="warn"]
    rbac.aggregate: [false, no ClusterRole aggregate-to]
    rbac.replacePods: [true, ClusterRole resources="persistentvolumes", ClusterRoleBinding replace-claims]
    rbac.deleteVolumes: [true, ClusterRole delete-volumes, ClusterRoleBinding delete-volumes]
    rbac.secretNames: [[one], ClusterRole resourceNames="one"]
    serviceAccount.name: [me, ServiceAccount name="me", Deployment serviceAccountName="me", RoleBinding subjects.name="me"]
    serviceAccount.annotations: [{a: account}, ServiceAccount annotations.a="account"]
    deletionGuard.action: [Deny, ValidatingAdmissionPolicyBinding validationActions="Deny"]
    metrics.port: [9191, Service port=9191, Deployment containerPort=9191, Deployment --http=0.0.0.0:9191]
    metrics.service.annotations: [{a: service}, Service annotations.a="service"]
    monitoring.monitors.enabled: [true, ServiceMonitor, PodMonitor]
    monitoring.monitors.interval: [7s, ServiceMonitor interval="7s", PodMonitor interval="7s"]
    monitoring.monitors.labels: [{a: monitor}, ServiceMonitor labels.a="monitor", PodMonitor labels.a="monitor"]
    monitoring.alerts.enabled: [true, PrometheusRule]
    monitoring.alerts.labels: [{a: rule}, PrometheusRule metadata.labels.a="rule"]
    monitoring.alerts.disabled: [[HeadwaterStreamWithoutLeader], PrometheusRule, no PrometheusRule alert="HeadwaterStreamWithoutLeader"]
    monitoring.alerts.backlogAgeSeconds:
      - 2592000
      - PrometheusRule undelivered_age_seconds[5m])) > 2592000 unless
      - PrometheusRule unacknowledged_age_seconds[5m])) > 2592000 unless
    monitoring.alerts.runbookURL: ["https://example.com/a", PrometheusRule runbook_url="https://example.com/a#]
    monitoring.dashboard.enabled: [true, ConfigMap headwater.json]
    monitoring.dashboard.labels: [{a: board}, ConfigMap labels.a="board"]
    networkPolicy.metricsFrom: [[{podSelector: {matchLabels: {a: b}}}], NetworkPolicy from.podSelector.matchLabels.a="b"]
    resources: [{limits: {memory: 1Gi}}, Deployment containers.resources.limits.memory="1Gi"]
    podTemplate.labels: [{a: label}, Deployment template.metadata.labels.a="label"]
    podTemplate.annotations: [{a: note}, Deployment template.metadata.annotations.a="note"]
    podTemplate.priorityClassName: [high, Deployment template.spec.priorityClassName="high"]
    podTemplate.securityContext: [{runAsUser: 7}, Deployment spec.securityContext.runAsUser=7, no Deployment =65532]
    podTemplate.nodeSelector: [{a: b}, Deployment template.spec.nodeSelector.a="b"]
    podTemplate.tolerations: [[{key: a}], Deployment template.spec.tolerations.key="a"]
    podTemplate.affinity:
      - podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}
      - Deployment template.spec.affinity.podAffinity
    podTemplate.topologySpreadConstraints: [[{maxSkew: 2}], Deployment template.spec.topologySpreadConstraints.maxSkew=2]
    env: [[{name: TZ, value: UTC}], Deployment env.name="TZ"]
  - image.digest: ["sha256:0000000000000000000000000000000000000000000000000000000000000000", Deployment image="headwater@sha256:0]
    rbac.create: [false, no Role, no ClusterRole]
    serviceAccount.create: [false, no ServiceAccount, Deployment serviceAccountName="default"]
    deletionGuard.enabled: [false, no ValidatingAdmissionPolicy]
    metrics.service.enabled: [false, no Service, no ServiceMonitor]
    monitoring.monitors.enabled: [true, PodMonitor podMetricsEndpoints.port="metrics"]
    networkPolicy.enabled: [false, no NetworkPolicy]
    podDisruptionBudget.enabled: [false, no PodDisruptionBudget]
  - watch.namespace: [shop, Deployment --namespace=shop, Role namespace="shop", no ClusterRole]
    monitoring.monitors.enabled: [true, PodMonitor matchNames="shop"]
    monitoring.alerts.enabled: [true, PrometheusRule alert="HeadwaterStreamWithoutLeader"]
headwater:
  - fullnameOverride: [nats, StreamCluster metadata.name="nats", Stream clusterRef.name="nats"]
    consumers: [{a: {streamName: S}}, Consumer spec.streamName="S", Consumer clusterRef.name="nats"]
    keyValues: [{a: {ttl: 7d}}, KeyValue spec.ttl="7d"]
    objectStores: [{a: {maxBytes: 10Gi}}, ObjectStore spec.maxBytes="10Gi"]
    streams: [{a: {replicas: 3}, b: {clusterRef: {name: other}}}, Stream spec.replicas=3, Stream clusterRef.name="other"]
    cluster:
      - imagePullPolicy: Never
        tls: {secretName: tls}
        service: {spec: {ports: [{name: client, port: 443}]}}
        podTemplate: {spec: {securityContext: {runAsUser: 1000660000}}}
      - StreamCluster spec.service.spec.ports.port=443
      - Pod imagePullPolicy="Never"
      - Pod --server=tls://nats.default.svc:443"
      - Pod runAsUser=1000660000
    toolbox.enabled: [true, Deployment env.value="tls://nats.default.svc:443", Deployment ca.crt, no Deployment tls.key]
    toolbox.image: [box, Deployment image="box"]
    toolbox.imagePullPolicy: [Always, Deployment imagePullPolicy="Always"]
    toolbox.env: [[{name: NATS_USER, value: me}], Deployment env.name="NATS_USER"]
    toolbox.resources: [{limits: {memory: 64Mi}}, Deployment limits.memory="64Mi"]
  - accounts: [{a: {maxStorage: 1Gi}}, Account spec.maxStorage="1Gi"]
    backups: [{a: {storage: {s3: {bucket: abc, secretName: s}}}}, Backup spec.storage.s3.bucket="abc"]
    users: [{a: {grants: {publish: [s]}}}, User spec.grants.publish="s"]
    cluster: [{users: {enabled: true}}, Pod secretName="headwater-auth-file", Pod --auth-file]
    toolbox.enabled: [true, Deployment secretKeyRef.name="headwater-auth-file", Deployment env.name="NATS_PASSWORD"]
  - cluster: [{users: {enabled: true}, auth: {secretName: own}}, Pod secretName="headwater-auth-file"]
    toolbox.enabled: [true, Deployment NATS_URL]
    toolbox.env: [[{name: NATS_TOKEN, value: t}], Deployment NATS_TOKEN, no Deployment NATS_PASSWORD]
  - test.image: [mine, Pod image="mine"]
    test.imagePullPolicy: [Always, Pod imagePullPolicy="Always"]
    test.server: ["nats://there:1", Pod --server=nats://there:1]
  - podMonitor.enabled:
      - true
      - PodMonitor serverName="headwater-nodes.default.svc"
      - PodMonitor configMap.name="headwater-admin-ca"
      - no PodMonitor authorization
    podMonitor.interval: [7s, PodMonitor interval="7s"]
    podMonitor.labels: [{a: monitor}, PodMonitor metadata.labels.a="monitor"]
  - podMonitor.enabled: [true, PodMonitor admin-access="token", PodMonitor admin-access="https-token"]
    cluster: [{security: {tokenForReads: true}}, PodMonitor credentials.name="headwater-admin"]
