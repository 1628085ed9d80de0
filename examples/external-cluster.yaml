# Three nodes that run outside Kubernetes, at the loopback addresses that `headwater dev` uses.
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata:
  name: headwater
spec:
  external:
    clientURL: nats://127.0.0.1:4222
    # List every node: an unlisted one counts as missing, which blocks rolling changes.
    adminURLs:
      - http://127.0.0.1:8222
      - http://127.0.0.1:8223
      - http://127.0.0.1:8224
    # Nodes on other hosts require their admin token:
    # adminTokenSecretRef:
    #   name: headwater-admin
    #   key: token
