# For each alert: series as [healthy, faulty] values, and how many seconds after the fault it must be firing.
# A value is a promtool expansion without its count, one step every 15 s: "5-1" is 5, 4, 3 and so on.
- alert: HeadwaterClusterDown
  within: 30
  series:
    'up{pod="a"}': [1, 0]
    'up{pod="b"}': [0, 0]
- alert: HeadwaterClusterNotReady
  within: 30
  series:
    'headwater_operator_conditions{kind="streamcluster",condition="Ready",status="False",reason="Unschedulable"}': [0, 1]
    'headwater_operator_conditions{kind="streamcluster",condition="Ready",status="False",reason="Starting"}': [1, 1]
    'headwater_operator_conditions{kind="streamcluster",condition="Ready",status="False",reason="Stopped"}': [1, 1]
- alert: HeadwaterCatalogueWithoutLeader
  within: 30
  series:
    'headwater_meta_leader_known{pod="a"}': [1, 0]
    'headwater_meta_leader_known{pod="b"}': [0, 0]
- alert: HeadwaterStreamWithoutLeader
  within: 30
  series:
    'headwater_replica_leader{pod="a",stream="S"}': [1, 0]
    'headwater_replica_leader{pod="b",stream="S"}': [0, 0]
- alert: HeadwaterMessagesDamaged
  within: 15
  series:
    'headwater_replica_damaged_messages{stream="S"}': [0, 3]
- alert: HeadwaterMessagesUnsynced
  within: 15
  series:
    'headwater_replica_unsynced_losses{stream="S"}': [0, 1]
- alert: HeadwaterReplicaFailed
  within: 315
  series:
    'headwater_replica_phase{stream="S",phase="Recovered"}': [1, 0]
    'headwater_replica_phase{stream="S",phase="Failed"}': [0, 1]
- alert: HeadwaterReplicaRecovering
  within: 1815
  series:
    'headwater_replica_phase{stream="S",phase="Recovered"}': [1, 0]
    'headwater_replica_phase{stream="S",phase="CatchingUp"}': [0, 1]
- alert: HeadwaterDurabilityPending
  within: 1815
  series:
    'headwater_replica_durability_moving{stream="S"}': [0, 1]
# A replay of a day's messages is healthy until it stops.
- alert: HeadwaterBacklogUndelivered
  within: 1800
  series:
    'headwater_stream_max_undelivered_age_seconds{stream="S"}': [86400-30, 82800+15]
- alert: HeadwaterBacklogUnacknowledged
  within: 1800
  series:
    'headwater_stream_max_unacknowledged_age_seconds{stream="S"}': [86400-30, 82800+15]
# The age of a stuck consumer's backlog stays at the stream's max_age.
- alert: HeadwaterBacklogUndelivered
  within: 975
  series:
    'headwater_stream_max_undelivered_age_seconds{stream="S"}': [3500, 7200]
- alert: HeadwaterBacklogUnacknowledged
  within: 975
  series:
    'headwater_stream_max_unacknowledged_age_seconds{stream="S"}': [3500, 3601+15]
- alert: HeadwaterDeadLettersHeld
  within: 315
  series:
    'headwater_stream_dead_letter_targets_failing{stream="S"}': [0, 1]
- alert: HeadwaterDeadLettersFull
  within: 75
  series:
    'headwater_stream_dead_letters_held_bytes{stream="S"}': [1023, 1024]
    'headwater_stream_dead_letters_limit_bytes{stream="S"}': [1024, 1024]
- alert: HeadwaterNodeMissing
  within: 315
  series:
    headwater_members: [3, 3]
    headwater_peers_up: [2, 1]
- alert: HeadwaterNodeUnfit
  within: 315
  series:
    headwater_unfit_to_lead: [0, 1]
- alert: HeadwaterLogFailed
  within: 15
  series:
    headwater_wal_failed: [0, 1]
    headwater_wal_damaged: [0, 0]
- alert: HeadwaterLogFailed
  within: 15
  series:
    headwater_wal_failed: [0, 0]
    headwater_wal_damaged: [0, 1]
- alert: HeadwaterStoreCorrupt
  within: 45
  series:
    headwater_peers_corrupt: [0, 1]
- alert: HeadwaterMemoryPressure
  within: 75
  series:
    headwater_memory_pressure: [1, 2]
- alert: HeadwaterLimitReached
  within: 90
  series:
    'headwater_limit_rejections_total{limit="streams"}': [3, 4]
- alert: HeadwaterStoreFull
  within: 75
  series:
    headwater_store_low: [0, 1]
- alert: HeadwaterStoreFilling
  within: 5400
  series:
    headwater_store_free_bytes: [10000, 10000-20]
    headwater_store_min_free_bytes: [100, 100]
    headwater_store_low: [0, 0]
- alert: HeadwaterCertificateExpiring
  within: 615
  series:
    'headwater_certificate_expiry_time_seconds{file="cluster-tls-cert-file"}': [700000, 600000]
- alert: HeadwaterCertificateExpiring
  within: 615
  series:
    'headwater_operator_certificate_expiry_time_seconds{certificate="peer"}': [700000, 600000]
- alert: HeadwaterOperatorAbsent
  within: 315
  series:
    headwater_operator_leader: [1, 0]
- alert: HeadwaterOperatorErrors
  within: 690
  series:
    'headwater_operator_reconciles_total{kind="stream",outcome="error"}': [2, 2+1]
- alert: HeadwaterCRDMissing
  within: 315
  series:
    'headwater_operator_crd_missing{crd="streams.headwater.dev"}': [0, 1]
- alert: HeadwaterObjectBlocked
  within: 915
  series:
    'headwater_operator_conditions{kind="streamcluster",condition="Reconciling",status="True",reason="NodesMissing"}': [0, 1]
- alert: HeadwaterObjectStalled
  within: 615
  series:
    'headwater_operator_conditions{kind="streamcluster",condition="Stalled",status="True",reason="PodFailed"}': [0, 1]
- alert: HeadwaterBackupOverdue
  within: 615
  series:
    'headwater_operator_backup_age_seconds{backup_namespace="namespace",backup="backup"}': [86400, 129601+15]
    'headwater_operator_backup_max_age_seconds{backup_namespace="namespace",backup="backup"}': [129600, 129600]
- alert: HeadwaterBackupPartial
  within: 615
  series:
    'headwater_operator_backup_missing_streams{backup_namespace="namespace",backup="backup"}': [0, 1]
