# One set of manifests for the first install, for applying again after a prune, and for disaster recovery.
# They can be applied in any order. They need the Secret s3, with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  name: headwater
spec:
  # No stream is created empty before this Restore has had its turn.
  awaitRestore: bootstrap
  users: {enabled: true}
---
apiVersion: headwater.dev/v1alpha1
kind: Restore
metadata:
  name: bootstrap
spec:
  # At the first install there is no backup yet.
  ifBackupExists: true
  # After a prune the streams are still there.
  skipExisting: true
  storage:
    s3: {bucket: backups, prefix: shop, secretName: s3}
---
apiVersion: headwater.dev/v1alpha1
kind: Backup
metadata:
  name: nightly
spec:
  schedule: 0 3 * * *
  storage:
    s3: {bucket: backups, prefix: shop, secretName: s3}
  retention: {keepLast: 7, keepWithin: 30d}
---
apiVersion: headwater.dev/v1alpha1
kind: Account
metadata:
  name: shop
spec:
  maxStorage: 5Gi
---
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: sales
spec:
  account: shop
  name: SALES
  subjects: [sales.>]
  replicas: 3
---
apiVersion: headwater.dev/v1alpha1
kind: Consumer
metadata:
  name: shipping
spec:
  account: shop
  streamName: SALES
---
apiVersion: headwater.dev/v1alpha1
kind: KeyValue
metadata:
  name: carts
spec:
  account: shop
  replicas: 3
---
apiVersion: headwater.dev/v1alpha1
kind: ObjectStore
metadata:
  name: invoices
spec:
  account: shop
  replicas: 3
---
# Its credentials are in the Secret shop-nats. They are not in a backup, so a recovery generates a new password.
apiVersion: headwater.dev/v1alpha1
kind: User
metadata:
  name: shop
spec:
  account: shop
  grants:
    publish: [sales]
    consume: [shipping]
