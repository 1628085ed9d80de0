apiVersion: v2
name: headwater
description: A Headwater cluster and its streams. Needs the chart headwater-operator.
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.31.0-0"
keywords: [headwater, nats, jetstream, streaming]
annotations:
  artifacthub.io/license: Apache-2.0
