# Three pods with the settings that NATS's Helm chart gives nats-server. like_nats.py adds the ConfigMap.
# The probes start at once and repeat sooner than the chart's, to save time. The Services have the names that the ledger dials.
apiVersion: v1
kind: Service
metadata: {name: headwater}
spec:
  selector: {app: like-nats}
  ports: [{name: nats, port: 4222}]
---
apiVersion: v1
kind: Service
metadata: {name: headwater-nodes}
spec:
  selector: {app: like-nats}
  clusterIP: None
  publishNotReadyAddresses: true
  ports: [{name: nats, port: 4222}, {name: cluster, port: 6222}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: headwater}
spec:
  serviceName: headwater-nodes
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: like-nats}
  volumeClaimTemplates:
    - metadata: {name: store}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
  template:
    metadata:
      labels: {app: like-nats}
    spec:
      shareProcessNamespace: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      volumes:
        - {name: config, configMap: {name: config}}
        - {name: pid, emptyDir: {}}
      containers:
        - name: nats
          image: headwater:next-busybox
          imagePullPolicy: Never
          args: [--config, /etc/nats-config/nats.conf]
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: SERVER_NAME, value: $(POD_NAME)}
          ports: [{name: monitor, containerPort: 8222}]
          volumeMounts:
            - {name: store, mountPath: /data}
            - {name: config, mountPath: /etc/nats-config}
            - {name: pid, mountPath: /var/run/nats}
          startupProbe:
            httpGet: {port: monitor, path: /healthz}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 90
          readinessProbe:
            httpGet: {port: monitor, path: "/healthz?js-server-only=true"}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {port: monitor, path: "/healthz?js-enabled-only=true"}
            periodSeconds: 3
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec: {command: [nats-server, -sl=ldm=/var/run/nats/nats.pid]}
