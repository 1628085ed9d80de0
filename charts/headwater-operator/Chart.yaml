apiVersion: v2
name: headwater-operator
description: Runs Headwater clusters and keeps their streams, from Kubernetes objects.
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.31.0-0"
keywords: [headwater, nats, jetstream, streaming, operator]
dependencies:
  # Without a repository: the chart lies in charts/, so that a checkout installs as it is.
  - name: headwater-crds
    version: 0.3.0
    alias: crds
    condition: crds.enabled
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "true"
  artifacthub.io/operatorCapabilities: Seamless Upgrades
  artifacthub.io/crdsExamples: |
    - apiVersion: headwater.dev/v1alpha1
      kind: StreamCluster
      metadata:
        name: headwater
      spec:
        replicas: 3
    - apiVersion: headwater.dev/v1alpha1
      kind: Stream
      metadata:
        name: orders
      spec:
        subjects: ["orders.>"]
        replicas: 3
