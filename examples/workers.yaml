# A work queue whose workers keep each customer's jobs in order, a stream for the jobs that fail, and a bucket for the
# results. Needs format level 4.
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: jobs
spec:
  name: JOBS
  # jobs.CUSTOMER.TASK
  subjects: ["jobs.*.*"]
  retention: workqueue
  replicas: 3
  # If JOBS_DEAD rejects dead letters, this stream holds up to this much of them, and then rejects publishes.
  deadLetterMaxHeldBytes: 16Mi
---
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata:
  name: jobs-dead
spec:
  name: JOBS_DEAD
  replicas: 3
  maxAge: 14d
  # Consumers of these streams may send their dead letters here. Each keeps its original subject.
  deadLettersFrom: [JOBS]
---
apiVersion: headwater.dev/v1alpha1
kind: Consumer
metadata:
  name: workers
spec:
  streamName: JOBS
  ackWait: 30s
  maxDeliver: 5
  # The key is the customer: any number of workers share the jobs, and each customer has one outstanding at a time.
  orderKey:
    tokens: [2]
    lookahead: 10000
  deadLetterStream: JOBS_DEAD
---
apiVersion: headwater.dev/v1alpha1
kind: KeyValue
metadata:
  name: results
spec:
  replicas: 3
  # A get on any node sees every put that was acknowledged before it began.
  linearizableReads: true
