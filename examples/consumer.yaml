# A durable pull consumer of the stream in orders.yaml.
apiVersion: headwater.dev/v1alpha1
kind: Consumer
metadata:
  name: billing
spec:
  # The stream's name in JetStream, not the name of its object.
  streamName: ORDERS
  filterSubject: orders.paid
  ackWait: 1m
  maxDeliver: 5
