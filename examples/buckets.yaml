apiVersion: headwater.dev/v1alpha1
kind: KeyValue
metadata:
  name: sessions
spec:
  history: 5
  ttl: 7d
  maxValueSize: 64Ki
  replicas: 3
---
apiVersion: headwater.dev/v1alpha1
kind: ObjectStore
metadata:
  name: invoices
spec:
  maxBytes: 1Gi
  replicas: 3
  syncMode: always
  allowAsyncFlush: true
