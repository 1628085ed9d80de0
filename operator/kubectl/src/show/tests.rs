use super::*;

fn objects(everywhere: bool) -> Objects {
    let cluster = "
apiVersion: headwater.dev/v1alpha1
kind: StreamCluster
metadata: {name: headwater, namespace: shop}
spec: {replicas: 3}
status:
  nodesReady: 2/3
  conditions:
  - {type: Ready, status: 'True', reason: NodesMissing, message: 2 of 3 nodes answer, lastTransitionTime: '2026-01-01T00:00:00Z'}
  - {type: Reconciling, status: 'True', reason: Rolling, message: headwater-2 recovers, lastTransitionTime: '2026-01-01T00:01:00Z'}
  - {type: Stalled, status: 'False', reason: NotStalled, message: '', lastTransitionTime: '2026-01-01T00:00:00Z'}
";
    let orders = "
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata: {name: orders, namespace: shop}
spec: {name: ORDERS}
status:
  leader: headwater-0
  promise: {syncMode: interval, syncInterval: 1s, allowAsyncFlush: true}
  replicas:
  - {node: headwater-0, role: Leader, phase: Recovered, appliedIndex: 90, persistedIndex: 80, snapshot: {index: 88, async: true, missing: 8}, observedAt: '2026-01-01T00:02:00Z', replay: {bytes: 2048, maxBytes: 1048576}}
  - {node: headwater-2, role: Follower, phase: CatchingUp, appliedIndex: 20, persistedIndex: 20, message: fetches blocks, progress: {stage: CatchUp, done: 5, total: 75, remainingMs: 7000}}
  conditions:
  - {type: Ready, status: 'True', reason: Available, message: headwater-0 leads, lastTransitionTime: '2026-01-01T00:00:00Z'}
  - {type: Recovered, status: 'False', reason: ReplicaRecovering, message: headwater-2 is CatchingUp, lastTransitionTime: '2026-01-01T00:01:30Z'}
  - {type: Reconciling, status: 'True', reason: Waiting, message: headwater-2 is CatchingUp, lastTransitionTime: '2026-01-01T00:01:30Z'}
";
    let new = "
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata: {name: new, namespace: shop}
spec: {clusterRef: {name: other}}
";
    let refused = "
apiVersion: headwater.dev/v1alpha1
kind: Stream
metadata: {name: old, namespace: shop}
spec: {}
status:
  conditions:
  - {type: Ready, status: 'False', reason: ConfigNotApplied, message: storage cannot change, lastTransitionTime: '2026-01-01T00:00:00Z'}
  - {type: Stalled, status: 'True', reason: ImmutableField, message: storage cannot change, lastTransitionTime: '2026-01-01T00:00:00Z'}
";
    Objects {
        clusters: vec![serde_yaml::from_str(cluster).unwrap()],
        streams: [orders, new, refused].iter().map(|text| serde_yaml::from_str(text).unwrap()).collect(),
        everywhere,
        namespace: "shop".to_owned(),
    }
}

#[test]
fn status_has_a_line_for_each_object_and_what_it_waits_for() {
    insta::assert_snapshot!(status(&objects(false)), @r"
    CLUSTER     READY   STATUS         NODES   AWAITS
    headwater   True    NodesMissing   2/3     headwater-2 recovers

    STREAM   CLUSTER     READY     STATUS             LEADER        RECOVERED   PROMISE              AWAITS
    orders   headwater   True      Available          headwater-0   1/2         interval(1s)+async   headwater-2 is CatchingUp
    new      other       Unknown   -                  -             -           -                    -
    old      headwater   False     ConfigNotApplied   -             -           -                    you: storage cannot change
    ");
    assert_eq!(objects(false).nothing(), None);
    let nothing = Objects { namespace: "shop".to_owned(), ..Objects::default() }.nothing().unwrap();
    assert_eq!(nothing, "there is no StreamCluster and no Stream in namespace shop; use -A for all namespaces\n");
}

#[test]
fn status_shows_lost_data_of_a_stream_that_is_available_again() {
    let lost = "{type: DataLost, status: 'True', reason: Recreated, message: it was deleted, lastTransitionTime: '2026-01-01T00:00:00Z'}";
    assert_eq!(awaits(&[serde_yaml::from_str(lost).unwrap()]), "data was lost: it was deleted");
}

#[test]
fn status_and_why_blocked_show_dead_letters_that_their_target_rejects() {
    let held =
        "{type: DeadLettersHeld, status: 'True', reason: TargetRejects, message: DEAD is full, lastTransitionTime: t}";
    let held: Condition = serde_yaml::from_str(held).unwrap();
    assert!(is_wrong(&held));
    assert_eq!(awaits(&[held]), "DEAD is full");
}

#[test]
fn recovery_has_a_line_for_each_replica_and_is_over_when_all_have_recovered() {
    let (text, over) = recovery(&objects(true));
    assert!(!over);
    insta::assert_snapshot!(text, @r"
    STREAM        NODE          ROLE       PHASE        APPLIED   PERSISTED   SNAPSHOT        SEEN                   MESSAGE
    shop/orders   headwater-0   Leader     Recovered    90        80          88 (8 behind)   2026-01-01T00:02:00Z   -
    shop/orders   headwater-2   Follower   CatchingUp   20        20          -               -                      fetches blocks
    shop/orders: headwater-0 would replay 2.0 KiB after a crash (limit 1.0 MiB), rate not measured yet
    shop/orders: headwater-2 is catching up: 5 of 75 entries, about 7s left
    1 of 2 replicas have recovered
    ");
    let mut recovered = objects(true);
    recovered.streams[0].status.as_mut().unwrap().replicas.pop();
    assert!(recovery(&recovered).1);
}

#[test]
fn a_blocked_object_is_listed_with_each_message_once() {
    insta::assert_snapshot!(blocked(&objects(true)), @r"
    StreamCluster shop/headwater
      Reconciling is True (Rolling) since 2026-01-01T00:01:00Z: headwater-2 recovers
    Stream shop/orders
      Recovered is False (ReplicaRecovering) since 2026-01-01T00:01:30Z: headwater-2 is CatchingUp
      Reconciling is True (Waiting) since 2026-01-01T00:01:30Z: as above
    Stream shop/old
      Ready is False (ConfigNotApplied) since 2026-01-01T00:00:00Z: storage cannot change
      Stalled is True (ImmutableField) since 2026-01-01T00:00:00Z: as above
    ");
}

#[test]
fn one_pod_that_holds_up_many_streams_is_listed_once() {
    let mut all = objects(false);
    let orders = all.streams[0].clone();
    all.streams.extend((0..100).map(|n| {
        let mut stream = orders.clone();
        stream.metadata.name = Some(format!("s{n}"));
        stream
    }));
    let text = blocked(&all);
    assert_eq!(text.matches("headwater-2 is CatchingUp").count(), 1, "{text}");
    assert!(text.contains("Stream s3 and 96 more\n") && text.contains("\nStream old\n"), "{text}");
}
