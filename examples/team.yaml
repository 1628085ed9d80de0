# An application's objects, for its own namespace. The StreamCluster `headwater` in the namespace `platform` must list
# that namespace in spec.allowedNamespaces, which also decides their account.
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: sales
spec:
  clusterRef: {namespace: platform}
  name: SALES
  subjects: [sales.>]
---
apiVersion: headwater.dev/v1alpha1
kind: Consumer
metadata:
  name: shipping
spec:
  clusterRef: {namespace: platform}
  streamName: SALES
---
apiVersion: headwater.dev/v1alpha1
kind: KeyValue
metadata:
  name: carts
spec:
  clusterRef: {namespace: platform}
---
# Its credentials are in the Secret app-nats, in the application's namespace.
apiVersion: headwater.dev/v1alpha1
kind: User
metadata:
  name: app
spec:
  clusterRef: {namespace: platform}
  grants:
    publish: [sales]
    consume: [shipping]
    keyValues: [{name: carts, access: ReadWrite}]
