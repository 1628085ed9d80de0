# Three replicas. A publish is acknowledged when two have fsynced it to the WAL; block files are flushed later.
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: orders
spec:
  # The StreamCluster of the same namespace; `headwater` is the default.
  clusterRef:
    name: headwater
  name: ORDERS
  description: Everything that happens to an order
  subjects:
    - orders.>
  storage: file
  replicas: 3
  maxAge: 720h
  # Any replica may answer direct gets, so they can be stale.
  allowDirect: true
  allowAsyncFlush: true
  syncMode: always
  # Keep the messages when this object is deleted. With Delete, the operator erases them.
  # `headwater dev` never deletes a stream.
  deletionPolicy: Retain
