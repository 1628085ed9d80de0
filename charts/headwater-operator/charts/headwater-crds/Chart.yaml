apiVersion: v2
name: headwater-crds
description: The CustomResourceDefinitions of Headwater, kept on uninstall.
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.31.0-0"
keywords: [headwater, crds]
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/crds: |
    - kind: Stream
      version: v1alpha1
      name: streams.headwater.dev
      displayName: Stream
      description: A durable, replicated stream kept by a Headwater cluster
    - kind: StreamCluster
      version: v1alpha1
      name: streamclusters.headwater.dev
      displayName: StreamCluster
      description: A cluster of Headwater nodes that keeps streams
