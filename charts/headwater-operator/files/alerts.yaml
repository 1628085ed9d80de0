# Prometheus rules, as they are: `promtool check rules` reads this file.
# Each alert has its runbook in docs/runbooks/alerts.md, under its own name; tests/kubernetes/charts compares the two.
# `stream` is empty for the catalog, which every node keeps; `streamcluster` comes from the chart's PodMonitor.
groups:
  # These fire within a minute: 3 s to notice, a scrape interval of up to 30 s, 5 s to evaluate and 20 s pending.
  - name: headwater-outages
    interval: 5s
    rules:
      - alert: HeadwaterClusterDown
        expr: max by (namespace, streamcluster) (up{streamcluster!=""}) == 0
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.namespace }}/{{ $labels.streamcluster }} is down
          description: Prometheus cannot scrape any of its nodes.
      # Pods that are deleted or unscheduled are not scrape targets, so only the operator can report them.
      - alert: HeadwaterClusterNotReady
        expr: sum by (namespace) (headwater_operator_conditions{kind="streamcluster", condition="Ready", status="False", reason!~"Starting|NotReconciled|Stopping|Stopped"}) > 0
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: A StreamCluster has no serving quorum
          description: "{{ $value }} StreamClusters are not Ready. List them with kubectl headwater status -A."
      - alert: HeadwaterCatalogueWithoutLeader
        expr: max by (namespace, streamcluster) (headwater_meta_leader_known) == 0
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.namespace }}/{{ $labels.streamcluster }} has no quorum
          description: The catalog has no leader with a quorum. Streams cannot be created or changed.
      - alert: HeadwaterStreamWithoutLeader
        expr: max by (namespace, streamcluster, stream) (headwater_replica_leader{stream!=""}) == 0
        for: 20s
        labels: {severity: critical}
        annotations:
          summary: Stream {{ $labels.stream }} takes no messages
          description: No replica of {{ $labels.stream }} in {{ $labels.namespace }}/{{ $labels.streamcluster }} leads a quorum.
      - alert: HeadwaterLogFailed
        expr: headwater_wal_failed + headwater_wal_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: The WAL of {{ $labels.pod }} failed or was corrupt
          description: "{{ $labels.pod }} restarted after a failed WAL write or fsync, or set a corrupt store aside. Check its disk."
      - alert: HeadwaterStoreCorrupt
        expr: max by (namespace, streamcluster) (headwater_peers_corrupt) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: A node of {{ $labels.namespace }}/{{ $labels.streamcluster }} cannot repair its corrupt store
          description: The node stays down, because some of its data has no healthy quorum elsewhere.

  - name: headwater-streams
    rules:
      - alert: HeadwaterMessagesDamaged
        expr: max by (namespace, streamcluster, pod, stream) (headwater_replica_damaged_messages) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} messages of {{ $labels.stream }} cannot be read"
          description: The R1 stream {{ $labels.stream }}, on {{ $labels.pod }}, has damaged blocks.
      - alert: HeadwaterMessagesUnsynced
        expr: max by (namespace, streamcluster, pod, stream) (headwater_replica_unsynced_losses) > 0
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} may have lost acknowledged messages
          description: Nodes stopped before they had synced what the sync mode of {{ $labels.stream }} lets them acknowledge early.
      - alert: HeadwaterReplicaFailed
        expr: max by (namespace, streamcluster, pod, stream) (headwater_replica_phase{phase=~"Failed|Quarantined"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica on {{ $labels.pod }} takes no part
          description: The replica of {{ with $labels.stream }}{{ . }}{{ else }}the catalog{{ end }} on {{ $labels.pod }} is failed or quarantined.
      - alert: HeadwaterReplicaRecovering
        expr: max by (namespace, streamcluster, pod, stream) (headwater_replica_phase{phase=~"LoadingSnapshot|ReplayingLog|CatchingUp|Persisting|Repairing"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A replica on {{ $labels.pod }} has been recovering for 30 minutes
          description: The replica of {{ with $labels.stream }}{{ . }}{{ else }}the catalog{{ end }} on {{ $labels.pod }} has not recovered; no pod is rolled meanwhile.
      - alert: HeadwaterDurabilityPending
        expr: max by (namespace, streamcluster, stream) (headwater_replica_durability_moving) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A change of durability of {{ $labels.stream }} does not end
          description: A replica of {{ $labels.stream }} has been on its way to another durability for 30 minutes.

  - name: headwater-consumers
    rules:
      # In the two backlog alerts, the chart replaces 3600 with monitoring.alerts.backlogAgeSeconds. The 5 minutes bridge
      # leader changes and scrapes without an age. A backlog whose age has fallen by a minute in 10 minutes is catching
      # up, as in a replay. The series leave out paused consumers.
      - alert: HeadwaterBacklogUndelivered
        expr: max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_undelivered_age_seconds[5m])) > 3600 unless max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_undelivered_age_seconds[5m])) < max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_undelivered_age_seconds[5m] offset 10m)) - 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A consumer of {{ $labels.stream }} is {{ $value | humanizeDuration }} behind
          description: A consumer of {{ $labels.stream }} in {{ $labels.namespace }}/{{ $labels.streamcluster }} has old undelivered messages, and is not catching up.
      - alert: HeadwaterBacklogUnacknowledged
        expr: max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_unacknowledged_age_seconds[5m])) > 3600 unless max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_unacknowledged_age_seconds[5m])) < max by (namespace, streamcluster, stream) (max_over_time(headwater_stream_max_unacknowledged_age_seconds[5m] offset 10m)) - 60
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A message of {{ $labels.stream }} is unacknowledged after {{ $value | humanizeDuration }}
          description: A consumer of {{ $labels.stream }} in {{ $labels.namespace }}/{{ $labels.streamcluster }} has delivered an old message that no client acknowledges.
      - alert: HeadwaterDeadLettersHeld
        expr: max by (namespace, streamcluster, stream) (headwater_stream_dead_letter_targets_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} cannot move its dead letters
          description: A target stream does not accept the dead letters of {{ $labels.stream }} in {{ $labels.namespace }}/{{ $labels.streamcluster }}, which holds them up to its limit.
      - alert: HeadwaterDeadLettersFull
        expr: max by (namespace, streamcluster, stream) (headwater_stream_dead_letters_held_bytes / headwater_stream_dead_letters_limit_bytes) >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Stream {{ $labels.stream }} rejects publishes because of held dead letters
          description: The dead letters that {{ $labels.stream }} in {{ $labels.namespace }}/{{ $labels.streamcluster }} holds have reached its limit.

  - name: headwater-nodes
    rules:
      - alert: HeadwaterNodeMissing
        expr: max by (namespace, streamcluster) (headwater_members - 1 - headwater_peers_up) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node of {{ $labels.namespace }}/{{ $labels.streamcluster }} is missing
          description: Up to {{ $value }} nodes cannot be reached by the others. One more may end a quorum.
      - alert: HeadwaterNodeUnfit
        expr: headwater_unfit_to_lead == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} is unfit to lead"
          description: A slow disk or a lost link makes {{ $labels.pod }} transfer its leaders to other nodes.
      - alert: HeadwaterMemoryPressure
        expr: headwater_memory_pressure >= 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.pod }} is near its memory limit"
          description: Streams with a replica on {{ $labels.pod }} reject new messages and consumers.
      - alert: HeadwaterLimitReached
        expr: increase(headwater_limit_rejections_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.pod }} has reached its limit on {{ $labels.limit }}"
          description: "{{ $labels.pod }} rejects requests for more {{ $labels.limit }}."
      - alert: HeadwaterStoreFull
        expr: headwater_store_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The volume of {{ $labels.pod }} is full
          description: "{{ $labels.pod }} has less free space than its floor and rejects new messages."
      - alert: HeadwaterStoreFilling
        expr: predict_linear(headwater_store_free_bytes[6h], 86400) < headwater_store_min_free_bytes and headwater_store_low == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The volume of {{ $labels.pod }} is full within a day
          description: At the pace of the last 6 hours {{ $labels.pod }} stops taking messages within 24 hours.
      # The operator's series also covers nodes that can no longer be scraped.
      - alert: HeadwaterCertificateExpiring
        expr: (headwater_certificate_expiry_time_seconds or headwater_operator_certificate_expiry_time_seconds) - time() < 7 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within 7 days
          description: "{{ $labels.pod }} reports that {{ $labels.file }}{{ $labels.certificate }} expires in {{ $value | humanizeDuration }}. New connections fail after that."

  - name: headwater-operator
    rules:
      - alert: HeadwaterOperatorAbsent
        expr: absent(headwater_operator_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No Headwater operator acts
          description: Clusters keep serving, but nothing is rolled, repaired or changed.
      - alert: HeadwaterOperatorErrors
        expr: sum by (namespace, kind) (increase(headwater_operator_reconciles_total{outcome="error"}[10m])) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The operator cannot work on {{ $labels.kind }} objects
          description: The Kubernetes API refuses it or does not answer.
      - alert: HeadwaterCRDMissing
        expr: max by (namespace, crd) (headwater_operator_crd_missing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The CRD {{ $labels.crd }} is not installed
          description: Objects of that kind cannot be applied. Their data stays on the nodes.
      - alert: HeadwaterObjectBlocked
        expr: sum by (namespace, kind, reason) (headwater_operator_conditions{condition="Reconciling", status="True", reason!="Running"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} has been waiting for 15 minutes: {{ $labels.reason }}"
          description: "The condition Reconciling of {{ $value }} objects gives this reason, and its message says what helps."
      - alert: HeadwaterObjectStalled
        expr: sum by (namespace, kind, reason) (headwater_operator_conditions{condition="Stalled", status="True"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} needs an administrator: {{ $labels.reason }}"
          description: "The condition Stalled of {{ $value }} objects gives this reason, and its message says what to change."
      - alert: HeadwaterBackupOverdue
        expr: headwater_operator_backup_age_seconds > headwater_operator_backup_max_age_seconds
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Backup {{ $labels.backup_namespace }}/{{ $labels.backup }} is overdue
          description: The messages of the last {{ $value | humanizeDuration }} are in no backup of this schedule.
      - alert: HeadwaterBackupPartial
        expr: headwater_operator_backup_missing_streams > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Backup {{ $labels.backup_namespace }}/{{ $labels.backup }} is partial
          description: Its last run left out {{ $value }} streams, which status.lastFailure.partial names.
