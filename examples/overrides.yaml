# A cluster with a customized pod and Service; see docs/kubernetes.md.
# Replace the PriorityClass and both images with your own.
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  name: custom
spec:
  podTemplate:
    spec:
      priorityClassName: streams
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000}
      initContainers:
        - name: prepare
          image: registry.example.com/prepare:1
      containers:
        - name: node
          env:
            - {name: HEADWATER_LOG, value: "warn,openraft=error"}
          volumeMounts:
            - {name: scratch, mountPath: /scratch}
        - name: agent
          image: registry.example.com/agent:1
      volumes:
        - {name: scratch, emptyDir: {}}
  service:
    metadata:
      annotations:
        example.com/internal: "true"
    spec:
      type: LoadBalancer
      ports:
        - {name: client, port: 14222}
