# A nightly backup of every stream. See docs/backup.md#on-kubernetes.
apiVersion: headwater.dev/v1alpha1
kind: Backup
metadata:
  name: nightly
spec:
  schedule: 0 3 * * *
  storage:
    s3: {bucket: backups, prefix: nightly, secretName: s3}
  retention: {keepLast: 7, keepWithin: 30d}
