# An account with a stream, a consumer and two applications. The StreamCluster needs spec.users.enabled.
apiVersion: headwater.dev/v1alpha1
kind: Account
metadata:
  name: shop
spec:
  maxStorage: 5Gi
  maxStreams: 10
---
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: sales
spec:
  account: shop
  name: SALES
  subjects: [sales.>]
---
apiVersion: headwater.dev/v1alpha1
kind: Consumer
metadata:
  name: shipping
spec:
  account: shop
  streamName: SALES
---
# Its credentials are in the Secret checkout-nats.
apiVersion: headwater.dev/v1alpha1
kind: User
metadata:
  name: checkout
spec:
  account: shop
  grants:
    publish: [sales]
---
apiVersion: headwater.dev/v1alpha1
kind: User
metadata:
  name: warehouse
spec:
  account: shop
  grants:
    consume: [shipping]
